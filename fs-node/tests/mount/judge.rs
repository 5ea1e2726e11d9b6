//! Writers on three mounts under seeded faults, and a judge of what they were promised.

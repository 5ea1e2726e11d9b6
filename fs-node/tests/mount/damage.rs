//! What programs see of a damaged volume, and that the damage does not spread.

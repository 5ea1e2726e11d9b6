//! A node writes only under its lease.

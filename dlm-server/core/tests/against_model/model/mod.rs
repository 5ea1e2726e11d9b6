//! A slow, simple model of the lock table: it has plain lists, and every rule scans them.
//!
//! It shares only the types and the compatibility matrix with the real table. It predicts each step's outputs, their
//! order, and every lock's queue position. It has no tokens.

pub(crate) mod resource;
pub(crate) mod table;

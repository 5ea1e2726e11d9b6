//! A slow, simple reference implementation of the lock table, against which tests compare the real one on random
//! operations. It has plain lists, and every rule scans them.
//!
//! It shares only the types and the compatibility matrix with the real table. It predicts each input's outputs, their
//! order, and every lock's queue position. It has no fencing tokens.

pub(crate) mod resource;
pub(crate) mod table;

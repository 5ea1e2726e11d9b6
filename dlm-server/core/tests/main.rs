//! Random histories of the lock table, its recovery and the cluster's state, checked against slow models.

mod against_model;
mod cluster_state;
mod lockspaces;
mod recovery;
mod tokens;

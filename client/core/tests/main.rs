//! Random histories of glocks, on one node and in a cluster.

mod cluster;
mod one_node;

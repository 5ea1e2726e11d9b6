//! Property tests that run random sequences of events on the glock state machine, on one node and in a cluster.

mod cluster;
mod one_node;

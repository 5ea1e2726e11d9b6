//! Every way to ask for durability, on every kind of handle.

//! System tests: real processes, leases, volumes, kernels and containers. The script `run` beside this file runs them.

mod agent;
mod bad_input;
mod bench;
mod connections;
mod demo;
mod direct_io;
mod exec;
mod filesystem;
mod hosts;
mod logs;
mod mappings;
mod matrix;
mod names;
mod node_bench;
mod nodes;
mod packages;
mod processes;
mod real_machines;
mod rings;
mod smoke;
mod survive;
mod traces;
mod tree;
mod tutorial;
mod web;
mod workload;

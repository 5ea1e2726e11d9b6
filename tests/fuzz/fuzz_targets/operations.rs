//! A libFuzzer target that interprets arbitrary bytes as operations on the lock server's lock table.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| tests::fuzz::operations::run(bytes));

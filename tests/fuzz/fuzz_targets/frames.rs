//! Parses arbitrary bytes as client and server frames.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| tests::fuzz::frames::run(bytes));

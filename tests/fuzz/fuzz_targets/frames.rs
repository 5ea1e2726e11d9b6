//! A libFuzzer target that parses arbitrary bytes as the message frames between lock clients and servers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| tests::fuzz::frames::run(bytes));

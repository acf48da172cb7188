#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| mooseng_daemons::import::parse_as_all(input));

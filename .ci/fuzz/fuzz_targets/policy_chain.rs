//! Fuzzes policy chains.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::proof::policy_chain(bytes);
});

//! Fuzzes policies, and their quorum test for any set of witnesses.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::proof::policy(bytes);
});

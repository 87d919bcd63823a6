//! Fuzzes proof texts, including the checkpoint in them.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::proof::tlog_proof(bytes);
});

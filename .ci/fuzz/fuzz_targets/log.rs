//! Fuzzes the log's files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::ledger::log(bytes);
});

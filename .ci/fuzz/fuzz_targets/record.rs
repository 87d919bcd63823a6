//! Fuzzes an engine's records in the write-ahead log.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::replica::record(bytes);
});

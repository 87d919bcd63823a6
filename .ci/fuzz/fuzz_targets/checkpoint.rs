//! Fuzzes C2SP checkpoints, which are signed notes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::proof::checkpoint(bytes);
});

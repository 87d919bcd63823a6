//! Fuzzes `Signature-Input` in an otherwise valid request.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::proof::signature_parameters(bytes);
});

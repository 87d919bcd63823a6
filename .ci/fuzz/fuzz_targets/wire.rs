//! Fuzzes every wire type of `quorate-types`. The first byte selects the type.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_fuzz::wire::any_wire_type(bytes);
});

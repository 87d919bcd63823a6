//! Tells users of an unoptimised build how to get a fast one.

use crate::Console;

pub(crate) const ADVICE: &str =
    "this build is not optimised; `cargo build --release` makes one that is many times as fast";

pub(crate) fn is_missing() -> bool {
    env!("QUORATE_OPT_LEVEL") == "0"
}

pub(crate) fn note_if_missing(console: &Console) {
    if is_missing() && !console.is_json() {
        console.note(format_args!("note: {ADVICE}"));
    }
}

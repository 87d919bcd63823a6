//! The entry point of `cargo xtask`. It is an example, because `cargo install --git URL` needs a
//! package name if more than one package has a binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    xtask::run()
}

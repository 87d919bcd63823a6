//! The `quorate` binary: the library's command line with the built-in services.

use std::process::ExitCode;

/// Replicas and simulations make many small allocations. The system allocator takes a fifth of a
/// simulation's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate_cli::Program::new().run()
}

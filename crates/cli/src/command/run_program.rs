//! `quorate run-program`: the hidden command through which a replica starts its instance's program.

use crate::{Console, Exit, Failure};
use quorate_host::program::run_program;

#[derive(clap::Args)]
pub(crate) struct RunProgram {
    /// The replica's instructions, as JSON
    instructions: String,
}

impl RunProgram {
    /// Runs the program. This process exits with it.
    pub(crate) fn run(self, _: &Console) -> Result<Exit, Failure> {
        match run_program(&self.instructions) {
            Ok(never) => match never {},
            Err(reason) => Err(Failure::failed("program-start", reason)),
        }
    }
}

//! `quorate completions SHELL`: prints a completion script.

use crate::{Console, Exit, Failure, Program};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate completions bash > /etc/bash_completion.d/quorate\n  \
    quorate completions zsh > \"${fpath[1]}/_quorate\"\n  \
    quorate completions fish > ~/.config/fish/completions/quorate.fish")]
pub(crate) struct Completions {
    /// The shell to generate the script for
    shell: clap_complete::Shell,
}

impl Completions {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let mut script = Vec::new();
        let mut arguments = program.arguments();
        clap_complete::generate(self.shell, &mut arguments, program.name(), &mut script);
        console.bytes(&script);
        Ok(Exit::Done)
    }
}

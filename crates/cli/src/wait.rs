//! The argument `--wait`, which chooses the receipt that a command accepts from a sequencer.

use quorate_client::Call;

/// The kind of receipt that the client waits for.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum Wait {
    /// The sequencer's signed promise, which arrives at once
    #[default]
    Soft,
    /// The quorum's proof, which arrives later
    Final,
}

impl Wait {
    /// Makes a request ask for this kind of receipt.
    pub(crate) fn apply(self, call: Call) -> Call {
        match self {
            Self::Soft => call,
            Self::Final => call.waiting_for_final(),
        }
    }
}

//! The settings that no finding calls for. Each stays only if it helps.

use super::{
    report::Report,
    settings::{Observations, Settings},
};
use quorate_version::Mechanism;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Guess {
    /// Some programs listen before they are ready.
    StartWait,
    /// Some programs go on working after a response.
    Settle,
    /// Some programs expire values, or save them, from a timer.
    Timers,
    /// Generators may mix addresses into their seeds. This eases exploits, so it comes last.
    FixedAddresses,
}

impl Guess {
    pub(super) const ALL: [Self; 4] =
        [Self::StartWait, Self::Settle, Self::Timers, Self::FixedAddresses];

    pub(super) fn may_help(self, report: &Report) -> bool {
        match self {
            Self::StartWait => report.may_be_early(),
            Self::Settle => report.may_race_with_requests(),
            Self::Timers => report.may_depend_on_timers(),
            Self::FixedAddresses => report.may_depend_on_addresses(),
        }
    }

    /// Returns whether that has changed the settings.
    pub(super) fn apply(self, settings: &mut Settings, seen: &Observations) -> bool {
        let mechanism = match self {
            Self::StartWait => return settings.add_start_wait(seen),
            Self::Settle => Mechanism::Settle,
            Self::Timers => Mechanism::Timers,
            Self::FixedAddresses => Mechanism::FixedAddresses,
        };
        settings.add_mechanisms(&[mechanism].into())
    }

    pub(super) fn price(self) -> &'static str {
        match self {
            Self::StartWait => "each start takes that much longer",
            Self::Settle => "each request waits for the work of the one before",
            Self::Timers => "all reads are ordered, and an idle service logs its timers",
            Self::FixedAddresses => "fixed addresses make exploits easier",
        }
    }
}

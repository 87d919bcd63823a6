//! Seeded bugs: wrong orders of changes to files, which only a kill between two of them can show.
//!
//! They show that the tests of stops can fail. Outside this crate's tests, [`seeded`] is `false`.

/// A seeded bug.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(test, derive(borsh::BorshDeserialize, borsh::BorshSerialize))]
pub(super) enum StateBug {
    /// A switch writes the `note` before it moves the files.
    NoteBeforeFiles,
    /// The offers of a damaged state, which hold its hash, go before that state.
    HashForgottenFirst,
    /// Files that served are marked as unchecked before they are moved aside.
    MarkBeforeMove,
    /// A dump counts before the log has a call after it.
    DumpCountsAtOnce,
}

#[cfg(test)]
thread_local! {
    static SEEDED: std::cell::Cell<Option<StateBug>> = const { std::cell::Cell::new(None) };
}

/// Enables one bug, or none, on this thread.
#[cfg(test)]
pub(super) fn seed(bug: Option<StateBug>) {
    SEEDED.set(bug);
}

#[cfg(test)]
pub(super) fn seeded(bug: StateBug) -> bool {
    SEEDED.get() == Some(bug)
}

#[cfg(not(test))]
pub(super) const fn seeded(_bug: StateBug) -> bool {
    false
}

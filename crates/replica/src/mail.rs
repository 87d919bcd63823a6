//! Sends each mail of a program once, although every member's instance has written it.
//!
//! Mail is neither state nor part of a response. Each member keeps what its own instance has
//! written, and the log says only which mail has gone. So mail that differs splits nothing.
//!
//! - **Each recipient of a mail has a [`MailId`],** which is equal at all members.
//! - **Members take turns** (rule `mail-turns`). The ID picks the first, and the others follow by
//!   replica id, round after round. The first turn begins at the ID's time.
//! - **A [`Note`] says that mail is sent, or slow.** It counts for an ID only once its signer's
//!   first turn for that has begun. Nobody begins a slow mail for ten minutes.
//! - **A member sends only after a note of its own** (rule `fetch-before-call`). It reads all notes
//!   up to that one, whose logged time says how much of the turn is left.
//! - **It begins mail only early in its turn,** so that its next note precedes the next turn.
//!
//! `SECURITY.md` states what this promises.
//!
//! # Rule `mail-turns`
//!
//! A turn lasts 45 s. Members take turns instead of claiming mail in the log, because one member
//! could then hold all mail.
//!
//! A member connects to its relay before it orders its note. It goes by the note's logged time, so
//! a wrong clock repeats nothing. It begins mail only in a turn's first 25 s. Relays may take
//! minutes to confirm a mail that they have delivered. So a transfer that still runs after 30 s is
//! noted as *slow*, and nobody begins that mail for ten minutes. A member that never gets the last
//! reply never tries that mail again. It notes the mail as slow, so that one more member tries. If
//! another member has noted that already, it notes the mail as sent.
//!
//! [`TransferOutcome::of`] says what each reply means. A relay that takes no mail now is left alone
//! for 5 s, which double up to ten minutes until it accepts one.
//!
//! Mail is durable in `data/mail` before each switch, because no replay repeats it afterwards. A
//! member that has skipped entries may have missed notes, so it deletes its earlier mail.
//!
//! # Format
//!
//! - **A mail's call.** It is the last one that began before the mail was written. Mail of a start
//!   belongs to the first call, and that of a switch's clean stop to the last. Mail of any other
//!   stop is dropped. From edition 6 on, a further image's mail belongs to the last call before
//!   which the program has rested, or else to the first call 12 hours after that one.
//! - **A recipient's ID.** It is (the entry's time: u64, tag: 16 bytes, number: u32). The tag
//!   begins the HMAC-SHA-256 of the entry's index, a space and the address in lower case. The key
//!   is `quorate-mail/1` and the program's secret. The number counts that call's earlier mails to
//!   that address.
//! - **A note.** It is `POST /.well-known/quorate/mail` with (replica: u16, up to 256 pairs of an
//!   ID and 0 for sent or 1 for slow, signature), in Borsh. The cosign key signs the statement
//!   `quorate-mail-note/1` over the policy's digest and the other values. Replicas answer 200, and
//!   it is no call.

mod book;
mod note;
mod replies;
mod sender;
#[cfg(test)]
mod tests;

pub use book::{MailBook, MailRecord};
pub(crate) use note::is_recorded;
pub use note::{MAIL_PATH, Note, Progress, recorded};
pub use replies::{Reply, Step, TransferOutcome};
pub use sender::{MailAction, MailSender};

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{ReplicaId, UnixMillis};
use std::{fmt, time::Duration};

/// For so long, a mail waits at most, and its notes are remembered.
pub const LIFETIME: Duration = Duration::from_secs(5 * 24 * 60 * 60);

const TURN_MS: u64 = 45_000;

/// One recipient of one mail. The sender and the body stay out, because they may differ.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct MailId {
    /// The time of the entry whose call has written it.
    pub time: UnixMillis,
    /// A keyed hash of that entry and the address, so the log shows no address.
    pub tag: [u8; 16],
    /// How many earlier mails of that call have the same address.
    pub number: u32,
}

impl MailId {
    fn first_sender(&self, members: u16) -> u64 {
        (u128::from_be_bytes(self.tag) % u128::from(members)) as u64
    }

    /// Returns whose turn it is at this time, and when that has begun.
    fn turn_at(&self, time: UnixMillis, members: u16) -> (ReplicaId, UnixMillis) {
        let turns = time.0.saturating_sub(self.time.0) / TURN_MS;
        let sender = (self.first_sender(members) + turns) % u64::from(members);
        (ReplicaId(sender as u16), UnixMillis(self.time.0 + turns * TURN_MS))
    }

    /// Returns when a member's first turn begins.
    fn first_turn_of(&self, member: ReplicaId, members: u16) -> UnixMillis {
        let count = u64::from(members);
        let before = (u64::from(member.0) + count - self.first_sender(members)) % count;
        UnixMillis(self.time.0.saturating_add(before * TURN_MS))
    }
}

impl fmt::Display for MailId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{:032x}-{}", self.time.0, u128::from_be_bytes(self.tag), self.number)
    }
}

fn later(time: UnixMillis, by: Duration) -> UnixMillis {
    UnixMillis(time.0.saturating_add(by.as_millis() as u64))
}

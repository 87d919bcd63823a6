//! Learners: new members before their epoch. They follow by state transfer (rule
//! `learners-only-read`).
//!
//! # Rule `learners-only-read`
//!
//! A new member may fetch the log while a quorum accepts the proposal that adds it. It counts in no
//! quorum before its epoch.

use crate::{
    Message,
    pipeline::log::Log,
    recovery::{catch_up, progress::PeerProgress},
};
use quorate_types::UnixMillis;

/// Under load a learner is never level with its peers. It keeps up if its last slot is this young.
const AGE_MS_MAX: u64 = 2_000;

/// Whether a member takes a message from a learner. Only a ready approval would verify.
pub(crate) fn may_send<M>(message: &Message<M>) -> bool {
    match message {
        Message::Sync(it) => catch_up::is_request(it),
        it => matches!(it, Message::Progress(_) | Message::Approvals(_)),
    }
}

/// Whether a learner takes a message from a member.
pub(crate) fn may_receive<M>(message: &Message<M>) -> bool {
    matches!(message, Message::Progress(_) | Message::Sync(_) | Message::Approvals(_))
}

pub(crate) fn keeps_up(clock: UnixMillis, peers: &PeerProgress, log: &Log) -> bool {
    let is_young = log
        .certifier()
        .stable()
        .is_some_and(|it| clock.0.saturating_sub(it.record.time.0) < AGE_MS_MAX);
    peers.slots_ahead_of(log.executed()).is_some_and(|ahead| ahead == 0 || is_young)
}

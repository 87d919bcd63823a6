//! Notices a leader whose answers the replicas do not confirm.
//!
//! A wrong program and a route that is not deterministic look alike to a sequencer. So only an
//! unbroken run of such answers counts, and only for a while: a load balancer sends nothing to a
//! leader that is not ready, which could then never show that it is right.

use crate::{port::InstanceProblem, units::LocalTime};

const RUN_MIN: u64 = 3;
const SUSPECT_MS: u64 = 30_000;
/// How long the leader orders nothing, so that its tail becomes final and it can yield, and how
/// often it tries that.
const PAUSE_MS: u64 = 2_000;
const PAUSE_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    total: u64,
    run: u64,
    last_at: LocalTime,
    paused_at: Option<LocalTime>,
}

impl Unconfirmed {
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn end_run(&mut self) {
        self.run = 0;
    }

    pub(super) fn add(&mut self, now: LocalTime) {
        (self.total, self.run, self.last_at) = (self.total + 1, self.run + 1, now);
        if self.is_suspect(now)
            && self.paused_at.is_none_or(|at| now.since(at) >= PAUSE_INTERVAL_MS)
        {
            self.paused_at = Some(now);
        }
    }

    pub(super) fn is_suspect(&self, now: LocalTime) -> bool {
        self.run >= RUN_MIN && now.since(self.last_at) < SUSPECT_MS
    }

    pub(super) fn pauses(&self, now: LocalTime) -> bool {
        self.is_suspect(now) && self.paused_at.is_some_and(|at| now.since(at) < PAUSE_MS)
    }

    pub(super) fn problem(&self, now: LocalTime) -> Option<InstanceProblem> {
        self.is_suspect(now).then(|| InstanceProblem {
            code: "layer2-unconfirmed",
            reason: format!("the replicas confirmed none of its last {} answers", self.run),
        })
    }
}

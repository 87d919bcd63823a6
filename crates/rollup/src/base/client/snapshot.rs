//! Fetches the certified state of a Rust service, page by page (rule `verified-transfer`).
//!
//! Each replica pins its own snapshot, so one replica serves the whole state. It earns time with
//! each byte that it sends, and is replaced when it runs out of time or sends a wrong page. If all
//! replicas run out of time, the network is slow, so the next round allows twice as much.

use super::context::{Context, Heard, Session};
use crate::base::wire::{FromReplica, ToReplica};
use quorate_service::{Cursor, Page, State};
use quorate_types::{Index, ReplicaId, StableCertificate, StateRecord};
use std::collections::VecDeque;

/// The time for a replica to pin a snapshot, and the most time that it can have in reserve.
const PIN_TIMEOUT_MS: u64 = 1_000;
const RESERVE_MS: u64 = 3_000;

/// The slowest rate that is accepted in the first round.
const BYTES_PER_MS: u64 = 1_000;

/// How often these times double. A replica releases a snapshot that is unused for 30 s.
const DOUBLINGS_MAX: u32 = 4;

/// The pause between two rounds.
const PAUSE_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct SnapshotFetch {
    /// The state must include this entry.
    includes: Index,
    /// The replicas that were not tried in this round.
    untried: VecDeque<ReplicaId>,
    source: Option<Source>,
    assembly: Option<Assembly>,
    doublings: u32,
    has_timed_out: bool,
    retry_at: u64,
}

#[derive(Debug)]
struct Source {
    replica: ReplicaId,
    session: Option<Session>,
    deadline: u64,
    has_pinned: bool,
    has_sent_page: bool,
}

/// The verified beginning of a state.
#[derive(Debug)]
struct Assembly {
    record: StateRecord,
    state: quorate_service::Assembly,
}

impl SnapshotFetch {
    pub(super) fn new(cx: &mut Context, includes: Index) -> Self {
        Self {
            includes,
            untried: cx.links.for_read(cx.now),
            source: None,
            assembly: None,
            doublings: 0,
            has_timed_out: false,
            retry_at: 0,
        }
    }

    /// Returns the state, and the first entry after it.
    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) -> Option<(State, Index)> {
        let is_source = |replica| self.source.as_ref().is_some_and(|it| it.replica == replica);
        match heard.filter(|(replica, _)| is_source(*replica)) {
            Some((_, FromReplica::Snapshot(certificate))) => self.on_pinned(cx, certificate),
            Some((_, FromReplica::State { slot, from, page })) => {
                let is_next =
                    |it: &Assembly| (it.record.slot, it.state.next()) == (*slot, Some(*from));
                if self.assembly.as_ref().is_some_and(is_next) && self.on_page(cx, page) {
                    return self
                        .assembly
                        .take()
                        .map(|it| (it.state.finish(), it.record.next_index));
                }
            }
            _ => {}
        }
        if let Some(source) = &self.source {
            if cx.links.session(source.replica) != source.session {
                self.source = None;
            } else if cx.now >= source.deadline {
                self.has_timed_out = true;
                self.drop_source(cx, "did not send its state in time");
            }
        }
        if self.source.is_none() && cx.now >= self.retry_at {
            self.choose_source(cx);
        }
        None
    }

    fn choose_source(&mut self, cx: &mut Context) {
        while let Some(replica) = self.untried.pop_front() {
            let session = cx.links.session(replica);
            if session.is_some() {
                let deadline = cx.now + (PIN_TIMEOUT_MS << self.doublings);
                let (has_pinned, has_sent_page) = (false, false);
                self.source =
                    Some(Source { replica, session, deadline, has_pinned, has_sent_page });
                return cx.send(replica, ToReplica::AskSnapshot);
            }
        }
        let doubling = u32::from(std::mem::take(&mut self.has_timed_out));
        self.doublings = DOUBLINGS_MAX.min(self.doublings + doubling);
        (self.untried, self.retry_at) = (cx.links.for_read(cx.now), cx.now + PAUSE_MS);
    }

    fn drop_source(&mut self, cx: &mut Context, problem: &str) {
        if let Some(Source { replica, .. }) = self.source.take() {
            cx.links.avoid(replica, cx.now);
            cx.warn(replica, problem);
        }
    }

    /// Takes the source's snapshot. Until the first page it may pin another one, because its first
    /// answer may belong to an earlier round.
    fn on_pinned(&mut self, cx: &mut Context, certificate: &StableCertificate) {
        let Some(source) = self.source.as_mut().filter(|it| !it.has_sent_page) else { return };
        if certificate.head.size <= self.includes.0 {
            self.source = None;
            return;
        }
        if cx.checker.certificate(certificate).is_err() {
            return self.drop_source(cx, "sent a certificate that does not verify");
        }
        if !std::mem::replace(&mut source.has_pinned, true) {
            source.deadline = cx.now + (RESERVE_MS << self.doublings);
        }
        let record = certificate.record;
        let begun = self.assembly.take().filter(|it| it.record.service == record.service);
        let mut state = begun.map(|it| it.state).unwrap_or_default();
        state.on_new_source();
        let next = state.next().unwrap_or(Cursor::START);
        self.assembly = Some(Assembly { record, state });
        cx.send(source.replica, ToReplica::AskState { slot: record.slot, from: next });
    }

    /// Takes the next page. Returns whether it completes the state.
    fn on_page(&mut self, cx: &mut Context, page: &Page) -> bool {
        let source = self.source.as_mut().filter(|source| source.has_pinned);
        let (Some(source), Some(assembly)) = (source, &mut self.assembly) else { return false };
        if !assembly.state.push(source.replica, page.clone(), &assembly.record.service) {
            self.drop_source(cx, "sent a page that differs from the certified state");
            return false;
        }
        let Some(from) = assembly.state.next() else { return true };
        let bytes: usize = page.items.iter().map(|(key, value)| key.len() + value.len()).sum();
        let earned_ms = (bytes as u64 / BYTES_PER_MS) << self.doublings;
        source.deadline =
            (source.deadline + earned_ms).min(cx.now + (RESERVE_MS << self.doublings));
        source.has_sent_page = true;
        cx.send(source.replica, ToReplica::AskState { slot: assembly.record.slot, from });
        false
    }
}

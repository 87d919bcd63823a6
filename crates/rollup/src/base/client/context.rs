//! What all tasks of the client share.

use super::{ClientEffect, ClientSettings, Progress, check::Checker, lookup::ForcedCache};
use crate::{
    base::wire::{FromReplica, ToReplica},
    port::Input,
    units::Position,
};
use quorate_proof::{PolicyChain, sha256};
use quorate_types::{Committee, Digest, Index, ReplicaId, Salt, StableCertificate};
use std::{collections::VecDeque, sync::Arc};

/// A replica repeats its certificate four times in this period, so it is silent if nothing arrives.
pub(super) const SILENCE_MS: u64 = 1_000;

/// How long a replica that failed or was overtaken is asked after the others.
const AVOID_MS: u64 = 10_000;

/// The shortest time between two warnings about single replicas.
const WARN_INTERVAL_MS: u64 = 5_000;

/// The message that has just arrived, if one has.
pub(super) type Heard<'a> = Option<(ReplicaId, &'a FromReplica)>;

/// Identifies one period in which a link is up. An answer can only come in that of its question.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Session(u64);

#[derive(Debug)]
pub(super) struct Context {
    pub(super) now: u64,
    pub(super) progress: Progress,
    pub(super) committee: Committee,
    pub(super) is_program: bool,
    pub(super) links: Links,
    pub(super) checker: Checker,
    pub(super) cache: ForcedCache,
    /// The number of states that the sequencer was given.
    pub(super) install_count: u64,
    nonce: Digest,
    id_count: u64,
    warn_at: u64,
    effects: Vec<ClientEffect>,
}

impl Context {
    pub(super) fn new(settings: &ClientSettings) -> Self {
        Self {
            now: 0,
            progress: Progress { cursor: Index(1), settled: Position(0) },
            committee: settings.committee,
            is_program: settings.is_program,
            links: Links::new(settings.committee),
            checker: Checker::new(&settings.policies),
            cache: ForcedCache::default(),
            install_count: 0,
            nonce: settings.nonce,
            id_count: 0,
            warn_at: 0,
            effects: Vec::new(),
        }
    }

    pub(super) fn enter_epoch(&mut self, policies: &PolicyChain, committee: Committee) {
        (self.committee, self.links) = (committee, Links::new(committee));
        self.checker = Checker::new(policies);
    }

    pub(super) fn begin(&mut self, now: u64, progress: Progress) {
        (self.now, self.progress) = (self.now.max(now), progress);
    }

    pub(super) fn finish(&mut self, out: &mut Vec<ClientEffect>) {
        out.append(&mut self.effects);
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.id_count += 1;
        self.id_count
    }

    /// Returns a salt that no replica can predict. An answer with it is newer than this call.
    pub(super) fn new_salt(&mut self) -> Salt {
        let id = self.new_id().to_be_bytes();
        let hash = sha256(&[&b"quorate-sequencer-salt/1"[..], &self.nonce.0, &id].concat());
        Salt(std::array::from_fn(|index| hash.0[index]))
    }

    pub(super) fn emit(&mut self, effect: ClientEffect) {
        self.effects.push(effect);
    }

    pub(super) fn deliver(&mut self, input: Input) {
        self.emit(ClientEffect::Input(input));
    }

    pub(super) fn send(&mut self, replica: ReplicaId, message: ToReplica) {
        self.emit(ClientEffect::Send(replica, message));
    }

    /// Sends a message to each linked replica that passes the filter.
    pub(super) fn broadcast(&mut self, message: &ToReplica, filter: impl Fn(ReplicaId) -> bool) {
        let replicas = self.links.up().filter(|replica| filter(*replica));
        self.effects.extend(replicas.map(|replica| ClientEffect::Send(replica, message.clone())));
    }

    /// Warns about a replica, unless there was a warning recently.
    pub(super) fn warn(&mut self, replica: ReplicaId, problem: &str) {
        if self.now >= self.warn_at {
            self.warn_at = self.now + WARN_INTERVAL_MS;
            self.emit(ClientEffect::Warn(format!("replica {replica} {problem}")));
        }
    }
}

/// The links to the replicas, and what they show about each.
#[derive(Debug)]
pub(super) struct Links {
    links: Vec<Link>,
    session_count: u64,
    /// The replica that was the first to answer the last ordered request.
    fastest: usize,
    /// The replica at which the last read began.
    turn: usize,
}

#[derive(Debug, Default)]
struct Link {
    session: Option<Session>,
    heard_at: u64,
    avoided_until: u64,
    /// The last certificate that it sent. It is not verified.
    certificate: Option<Arc<StableCertificate>>,
}

impl Links {
    fn new(committee: Committee) -> Self {
        let links = committee.replicas().map(|_| Link::default()).collect();
        Self { links, session_count: 0, fastest: 0, turn: 0 }
    }

    fn get(&self, replica: ReplicaId) -> Option<&Link> {
        self.links.get(replica.position())
    }

    pub(super) fn set(&mut self, replica: ReplicaId, is_up: bool, now: u64) {
        let Some(link) = self.links.get_mut(replica.position()) else { return };
        self.session_count += 1;
        link.session = is_up.then_some(Session(self.session_count));
        (link.heard_at, link.certificate) = (now, None);
    }

    /// Notes that a message arrived. Returns `false` if the link is not up.
    pub(super) fn hear(&mut self, replica: ReplicaId, now: u64) -> bool {
        let link = self.links.get_mut(replica.position()).filter(|link| link.session.is_some());
        link.map(|link| link.heard_at = now).is_some()
    }

    pub(super) fn store(&mut self, replica: ReplicaId, certificate: Arc<StableCertificate>) {
        if let Some(link) = self.links.get_mut(replica.position()) {
            link.certificate = Some(certificate);
        }
    }

    pub(super) fn certificate(&self, replica: ReplicaId) -> Option<&StableCertificate> {
        self.get(replica)?.certificate.as_deref()
    }

    /// The current session, or `None` if the link is down.
    pub(super) fn session(&self, replica: ReplicaId) -> Option<Session> {
        self.get(replica)?.session
    }

    pub(super) fn heard_at(&self, replica: ReplicaId) -> u64 {
        self.get(replica).map_or(0, |link| link.heard_at)
    }

    /// Whether a replica is paused or cut off, or its link is busy with one large message.
    pub(super) fn is_silent(&self, replica: ReplicaId, now: u64) -> bool {
        now.saturating_sub(self.heard_at(replica)) >= SILENCE_MS
    }

    pub(super) fn up(&self) -> impl Iterator<Item = ReplicaId> {
        let all = self.links.iter().zip((0..).map(ReplicaId));
        all.filter(|(link, _)| link.session.is_some()).map(|(_, replica)| replica)
    }

    pub(super) fn avoid(&mut self, replica: ReplicaId, now: u64) {
        if let Some(link) = self.links.get_mut(replica.position()) {
            link.avoided_until = now + AVOID_MS;
        }
    }

    pub(super) fn fastest(&self) -> ReplicaId {
        ReplicaId(u16::try_from(self.fastest).unwrap_or(0))
    }

    pub(super) fn set_fastest(&mut self, replica: ReplicaId) {
        self.fastest = replica.position() % self.links.len();
    }

    /// Returns all replicas in the order in which they are asked to order a request.
    pub(super) fn for_order(&self, now: u64) -> VecDeque<ReplicaId> {
        self.ranked(self.fastest, Some(self.fastest()), now)
    }

    /// Returns all replicas in the order in which they are asked for data. Each call begins with
    /// another one, so that a replica which sends little slows down only its share of the pages.
    pub(super) fn for_read(&mut self, now: u64) -> VecDeque<ReplicaId> {
        self.turn = (self.turn + 1) % self.links.len();
        self.ranked(self.turn, None, now)
    }

    fn ranked(&self, first: usize, preferred: Option<ReplicaId>, now: u64) -> VecDeque<ReplicaId> {
        let mut all: Vec<_> = self.links.iter().zip((0..).map(ReplicaId)).collect();
        all.rotate_left(first);
        all.sort_by_key(|(link, replica)| {
            let is_silent = self.is_silent(*replica, now);
            (is_silent, preferred != Some(*replica), link.avoided_until.max(now))
        });
        all.into_iter().map(|(_, replica)| replica).collect()
    }
}

/// A pause that doubles with each failure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    pause_ms: u64,
    pause_ms_max: u64,
    until: u64,
}

impl Backoff {
    pub(super) fn new(pause_ms: u64, pause_ms_max: u64) -> Self {
        Self { pause_ms, pause_ms_max, until: 0 }
    }

    pub(super) fn pause(&mut self, now: u64) {
        self.until = now + self.pause_ms;
        self.pause_ms = (2 * self.pause_ms).min(self.pause_ms_max);
    }

    pub(super) fn is_over(&self, now: u64) -> bool {
        now >= self.until
    }
}

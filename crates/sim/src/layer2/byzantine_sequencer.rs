//! A Byzantine sequencer: production code, whose messages are falsified and signed again.
//!
//! It often sends the true message too, so that the pair lasts. It also posts on its own: steps,
//! batches that it sealed in secret, conflicting batches, and everything that it posted before.

use super::{
    falsify,
    links::Message,
    plan::{Byzantine, REPLICAS},
    replicas::Submitter,
    run::{Event, Run},
    service::{CONSTANT_PATH, constant_response},
};
use crate::{reports::outcome::Counts, world::rng::Rng};
use bytes::Bytes;
use quorate_crypto::SecretKey;
use quorate_proof::{
    Coverage, Frontier, Policy,
    receipt::{Seal, Word},
};
use quorate_rollup::{
    base::wire::ToReplica,
    execute::{Executor, Placement},
    layer::{FINALITY_MS, LayerState, Step},
    message::{Batch, Evidence, PREFIX, SignedStep},
    port::{PeerMessage, Piece},
    record::{Record, RecordRequest, chain_digest},
    units::{LayerTime, Position},
};
use quorate_service::drive;
use quorate_types::{Digest, Index, ReplicaId, Request, Salt, Signature, UnixMillis, Wire as _};
use std::sync::Arc;

/// The time between two moves. Each post then advances the layer's clock as far as it can.
pub(super) const MOVE_MS: u64 = 250;

/// How many of the newest pieces a secret batch is chosen from.
const RECENT_PIECES: usize = 4;

pub(super) struct ByzantineSequencer {
    pub(super) id: u8,
    falsifies: u64,
    betrays_at: Option<u64>,
    key: SecretKey,
    policy: Arc<Policy>,
    is_program: bool,
    rng: Rng,
    /// The pieces of both sequencers, and the other one's seals.
    pieces: Vec<Piece>,
    seals: Vec<(Seal, Signature)>,
    /// The messages between the sequencers, and its own posts.
    messages: Vec<PeerMessage>,
    posts: Vec<Request>,
    pub(super) injected: Counts,
}

impl Run {
    /// Sends a sequencer's message, or what a Byzantine one makes of it.
    pub(super) fn send_as(&mut self, id: u8, message: Message) {
        let now = self.now_ms();
        let Some(byzantine) = self.byzantine.as_mut().filter(|it| it.id == id) else {
            return self.send(message);
        };
        let messages: Vec<_> = match message {
            Message::Peer(to, message) => {
                let messages = byzantine.falsify_peer_message(message).into_iter();
                messages.map(|message| Message::Peer(to, message)).collect()
            }
            Message::ToReplica(id, replica, message) => {
                let messages = byzantine.falsify_replica_message(now, message).into_iter();
                messages.map(|message| Message::ToReplica(id, replica, message)).collect()
            }
            Message::FromReplica(..) => vec![message],
        };
        messages.into_iter().for_each(|message| self.send(message));
    }

    /// Lets the Byzantine sequencer do something that its code did not ask for.
    pub(super) fn make_byzantine_move(&mut self) {
        let now = self.now_ms();
        let Some(byzantine) = &mut self.byzantine else { return };
        let (id, layer) = (byzantine.id, &self.order.layer);
        let newest_entry = (self.order.log.len() as u64).saturating_sub(1);
        let post = match byzantine.rng.below(12) {
            _ if byzantine.betrays(now) => Some(byzantine.betray(layer, newest_entry)),
            _ if !byzantine.rng.permille(2 * byzantine.falsifies) => None,
            0 => {
                byzantine.count("clock-jumps");
                let ms = byzantine.rng.range(100, 7_000).cast_signed();
                self.machine(id).advance_clock(ms);
                None
            }
            1..=3 => {
                let message = byzantine.invent_message(layer);
                message.into_iter().for_each(|it| self.send(Message::Peer(1 - id, it)));
                None
            }
            _ => byzantine.invent_post(layer, newest_entry),
        };
        if let Some(request) = post {
            let replica = ReplicaId(u16::try_from(self.rng.below(REPLICAS.into())).unwrap_or(0));
            let salt = Salt(self.rng.draw_bytes());
            self.submit(replica, Request { salt, ..request }, Submitter::Nobody);
        }
        self.schedule(MOVE_MS, Event::ByzantineMove);
    }
}

impl ByzantineSequencer {
    pub(super) fn new(
        Byzantine { id, falsifies, betrays_at }: Byzantine,
        key: SecretKey,
        policy: Arc<Policy>,
        is_program: bool,
        rng: Rng,
    ) -> Self {
        let (pieces, seals, messages, posts, injected) = Default::default();
        Self {
            id,
            falsifies,
            betrays_at,
            key,
            policy,
            is_program,
            rng,
            pieces,
            seals,
            messages,
            posts,
            injected,
        }
    }

    fn count(&mut self, name: &'static str) {
        *self.injected.entry(name).or_default() += 1;
    }

    fn betrays(&self, now: u64) -> bool {
        self.betrays_at.is_some_and(|at| now >= at)
    }

    fn sign(&self, seal: &Seal) -> Signature {
        self.key.sign(seal.text(Word::Seal, self.policy.origin_text()).as_bytes())
    }

    /// Remembers a message of the other sequencer.
    pub(super) fn observe(&mut self, message: &PeerMessage) {
        match message {
            PeerMessage::Hello { .. } => return,
            PeerMessage::Ack { seal, signature } => self.seals.push((*seal, *signature)),
            PeerMessage::Piece(piece) => {
                self.seals.push((piece.seal, piece.signature));
                self.pieces.push(piece.clone());
            }
            _ => {}
        }
        self.messages.push(message.clone());
    }

    fn falsify_peer_message(&mut self, message: PeerMessage) -> Vec<PeerMessage> {
        // Hellos are many, and pieces matter most.
        let chance = match &message {
            PeerMessage::Hello { .. } => self.falsifies / 8,
            PeerMessage::Piece(_) => 2 * self.falsifies,
            _ => self.falsifies,
        };
        let falsified = match &message {
            _ if !self.rng.permille(chance) => None,
            _ if self.rng.permille(80) => {
                self.count("withholds-message");
                return Vec::new();
            }
            PeerMessage::Piece(piece) => self.falsify_piece(piece.clone()).map(PeerMessage::Piece),
            PeerMessage::Ack { seal, .. } => {
                let seal = self.falsify_seal(*seal);
                Some(PeerMessage::Ack { seal, signature: self.sign(&seal) })
            }
            message => {
                self.count("false-message");
                falsify::any_field(&mut self.rng, message)
            }
        };
        // The true records would convict it, often before the standby has sealed the false ones.
        let has_other_records = match (&message, &falsified) {
            (PeerMessage::Piece(one), Some(PeerMessage::Piece(other))) => {
                one.records != other.records
            }
            _ => false,
        };
        let messages = match (falsified, self.rng.below(10)) {
            (None, _) => vec![message],
            (Some(falsified), 3..) if has_other_records => vec![falsified],
            (Some(falsified), 0) => vec![falsified],
            (Some(falsified), 1) => vec![message, falsified],
            (Some(falsified), _) => vec![falsified, message],
        };
        for message in messages.iter().filter(|it| !matches!(it, PeerMessage::Hello { .. })) {
            if let PeerMessage::Piece(piece) = message {
                self.pieces.push(piece.clone());
            }
            self.messages.push(message.clone());
        }
        messages
    }

    fn falsify_seal(&mut self, mut seal: Seal) -> Seal {
        let rng = &mut self.rng;
        let Seal { epoch, first, next, chain, outcomes, clock, end, hold, synced } = &mut seal;
        let (name, ()) = match rng.below(10) {
            0 => ("false-seal-term", *epoch = falsify::number(rng, *epoch)),
            1 => ("false-seal-first", *first = falsify::number(rng, *first)),
            2 => ("false-seal-next", *next = falsify::number(rng, *next)),
            3 => ("false-seal-chain", *chain = falsify::digest(rng)),
            4 => ("false-seal-outcomes", *outcomes = falsify::digest(rng)),
            5 => ("false-seal-clock", *clock = falsify::number(rng, *clock)),
            6 => ("false-seal-hold", *hold = falsify::number(rng, *hold)),
            7 => ("false-seal-stored", *synced = !*synced),
            _ => {
                *end = falsify::number(rng, *end);
                ("false-seal-end", *clock = end.saturating_sub(FINALITY_MS))
            }
        };
        self.count(name);
        seal
    }

    fn falsify_piece(&mut self, mut piece: Piece) -> Option<Piece> {
        match self.rng.below(10) {
            0..=3 => piece.seal = self.falsify_seal(piece.seal),
            4 => {
                self.count("false-piece");
                piece = falsify::any_field(&mut self.rng, &piece)?;
                self.cover_records(&mut piece);
            }
            5 | 6 => {
                // A deadline is in no outcome, so the seal stays consistent.
                let at = usize::try_from(self.rng.below(piece.records.len() as u64)).ok()?;
                let (mut record, claim) = Record::decode_claimed(piece.records.get(at)?)?;
                record.deadline = LayerTime(falsify::number(&mut self.rng, record.deadline.0));
                piece.records[at] = record.encode_with(claim);
                self.count("false-record-deadline");
                self.cover_records(&mut piece);
            }
            _ => {
                let (record, _) = Record::decode_claimed(piece.records.first()?)?;
                piece = self.falsify_record(piece, record);
            }
        }
        piece.signature = self.sign(&piece.seal);
        Some(piece)
    }

    /// Replaces the records of a piece by a false one, whose outcome it can predict.
    fn falsify_record(&mut self, piece: Piece, original: Record) -> Piece {
        let mut record = Record { request: self.invent_request(), ..original };
        let mut claim = None;
        let (name, ()) = match self.rng.below(6) {
            0 | 1 => {
                ("false-record-time", record.time.0 = falsify::number(&mut self.rng, record.time.0))
            }
            2 => (
                "false-record-entry",
                record.request = RecordRequest::Forced(Index(self.rng.below(60))),
            ),
            3 if self.is_program => {
                ("false-record-claim", claim = Some(falsify::digest(&mut self.rng)))
            }
            _ => ("false-record-request", ()),
        };
        self.count(name);
        self.invent_piece(piece.seal.epoch, piece.first, piece.before, &record, claim)
    }

    fn invent_request(&mut self) -> RecordRequest {
        let request = drive::request("PUT", CONSTANT_PATH, Bytes::new());
        RecordRequest::Inline(Request { salt: Salt(self.rng.draw_bytes()), ..request })
    }

    /// Returns a sealed piece with one record. Its exchange is `claim`, or else the true one.
    fn invent_piece(
        &mut self,
        epoch: u64,
        first: Position,
        before: Digest,
        record: &Record,
        claim: Option<Digest>,
    ) -> Piece {
        let executor = Executor::for_program(Coverage::default(), &self.policy.origin().name);
        let exchange = claim.unwrap_or(match &record.request {
            RecordRequest::Inline(request) => executor.finish_call(request, constant_response()).1,
            RecordRequest::Forced(_) => Digest::ZERO,
        });
        let mut outcomes = Frontier::new();
        outcomes.push(Placement { position: first.0, time: record.time }.outcome(exchange).leaf());
        let (chain, outcomes, synced) = (before, outcomes.root(), true);
        let seal =
            Seal { epoch, first: 0, next: 0, chain, outcomes, clock: 0, end: 0, hold: 0, synced };
        let records = vec![record.encode_with(self.is_program.then_some(exchange))];
        let signature = Signature([0; 64]);
        let mut piece = Piece { before, first, records, forced: Vec::new(), seal, signature };
        self.cover_records(&mut piece);
        Piece { signature: self.sign(&piece.seal), ..piece }
    }

    /// Makes a piece's seal fit its records, apart from their outcomes.
    fn cover_records(&self, Piece { before, first, records, seal, .. }: &mut Piece) {
        (seal.first, seal.next) = (first.0, first.0.wrapping_add(records.len() as u64));
        seal.chain = records.iter().fold(*before, |chain, record| chain_digest(&chain, record));
        let decoded = records.iter().filter_map(|bytes| Record::decode_claimed(bytes));
        let deadlines: Vec<_> = decoded.map(|(record, _)| record.deadline.0).collect();
        if let (Some(hold), Some(end)) = (deadlines.first(), deadlines.iter().min()) {
            (seal.clock, seal.end, seal.hold) = (end.saturating_sub(FINALITY_MS), *end, *hold);
        }
    }

    fn falsify_replica_message(&mut self, now: u64, message: ToReplica) -> Vec<ToReplica> {
        if let ToReplica::Order { request, .. } = &message {
            let step = SignedStep::from_wire(&request.body, usize::MAX).ok().map(|it| it.step);
            if step != Some(Step::Tick) && request.path.starts_with(PREFIX) {
                self.posts.push(request.clone());
            }
            let is_batch = request.path.ends_with("/batch");
            if self.betrays(now) && (is_batch || matches!(step, Some(Step::Pair(_)))) {
                self.count("withholds-post");
                return Vec::new();
            }
        }
        if !self.rng.permille(self.falsifies / 2) {
            return vec![message];
        }
        let falsified = match &message {
            ToReplica::Order { request, .. } if self.rng.permille(800) => {
                self.falsify_post(request).map(|request| ToReplica::Order { id: 0, request })
            }
            _ => {
                self.count("false-query");
                falsify::any_field(&mut self.rng, &message)
            }
        };
        falsified.into_iter().chain([message]).collect()
    }

    /// Changes a field of a batch or a step, and signs the result.
    fn falsify_post(&mut self, request: &Request) -> Option<Request> {
        let body = if let Ok(step) = SignedStep::from_wire(&request.body, usize::MAX) {
            self.count("false-step");
            let step = falsify::any_field(&mut self.rng, &step)?;
            self.sign_step(step).to_wire()
        } else {
            let mut batch = Batch::from_wire(&request.body, usize::MAX).ok()?;
            self.count("false-batch");
            match self.rng.permille(500) {
                true => batch.seal = self.falsify_seal(batch.seal),
                false => batch = falsify::any_field(&mut self.rng, &batch)?,
            }
            batch.signatures.retain(|(signer, _)| *signer != self.id);
            batch.signatures.push((self.id, self.sign(&batch.seal)));
            batch.to_wire()
        };
        Some(Request { body: body.into(), salt: Salt(self.rng.draw_bytes()), ..request.clone() })
    }

    fn sign_step(&self, mut step: SignedStep) -> SignedStep {
        let signature = self.key.sign(step.text(self.policy.origin_text()).as_bytes());
        step.signatures.retain(|(signer, _)| *signer != self.id);
        step.signatures.push((self.id, signature));
        step
    }

    fn invent_message(&mut self, layer: &LayerState) -> Option<PeerMessage> {
        if self.rng.permille(500) {
            self.count("replays-message");
            return self.rng.pick(&self.messages).cloned();
        }
        self.count("invents-message");
        let (term, next) = (layer.term, Position(layer.next));
        Some(match self.rng.below(8) {
            0 => PeerMessage::Diverged,
            1 => PeerMessage::Unconfirmed(self.pieces.last()?.seal),
            2 => PeerMessage::Unsynced,
            3 => PeerMessage::Expect(Index(self.rng.below(60))),
            4 => PeerMessage::Yield { term, next },
            5 => PeerMessage::Hello { term: term + self.rng.below(2), leading: true, next },
            _ => {
                let records = self.rng.pick(&self.pieces)?.records.iter();
                let requests =
                    records.filter_map(|it| match Record::decode_claimed(it)?.0.request {
                        RecordRequest::Inline(request) => Some(request),
                        RecordRequest::Forced(_) => None,
                    });
                PeerMessage::Offer(requests.collect())
            }
        })
    }

    fn invent_post(&mut self, layer: &LayerState, newest_entry: u64) -> Option<Request> {
        match self.rng.below(12) {
            0..=2 => {
                self.count("replays-post");
                self.rng.pick(&self.posts).cloned()
            }
            3..=6 => self.secret_batch(),
            7 => Some(self.conflicting_batch(layer)),
            8 => self.evidence(),
            _ => {
                let other = 1 - self.id;
                let steps =
                    [Step::Lead, Step::Drop, Step::Tick, Step::Pair(other), Step::Yield(other)];
                let step = *self.rng.pick(&steps)?;
                Some(self.step(step, layer, newest_entry))
            }
        }
    }

    /// Takes the lead and ends the pair without telling the other sequencer, and then tries to
    /// fill the positions that the pair has promised.
    fn betray(&mut self, layer: &LayerState, newest_entry: u64) -> Request {
        match layer.leader == Some(self.id) {
            false => self.step(Step::Lead, layer, newest_entry),
            true if layer.pair.is_some() && self.rng.permille(300) => {
                self.step(Step::Drop, layer, newest_entry)
            }
            true => self.conflicting_batch(layer),
        }
    }

    fn step(&mut self, step: Step, layer: &LayerState, newest_entry: u64) -> Request {
        self.count("secret-step");
        let next = if step == Step::Tick { newest_entry } else { layer.next };
        let (sequencer, term, chain, signatures) = (self.id, layer.term, layer.chain, Vec::new());
        let step = SignedStep { step, sequencer, term, next, chain, signatures };
        post("step", self.sign_step(step).to_wire())
    }

    /// Seals a recent piece that the other sequencer has sealed, and posts it alone.
    fn secret_batch(&mut self) -> Option<Request> {
        let recent = &self.pieces[self.pieces.len().saturating_sub(RECENT_PIECES)..];
        let piece = self.rng.pick(recent)?.clone();
        let (_, other) = *self.seals.iter().rfind(|(seal, _)| *seal == piece.seal)?;
        self.count("secret-batch");
        let signatures = vec![(self.id, self.sign(&piece.seal)), (1 - self.id, other)];
        Some(batch(piece, signatures))
    }

    fn conflicting_batch(&mut self, layer: &LayerState) -> Request {
        self.count("conflicting-batch");
        let time = UnixMillis(match self.rng.permille(200) {
            true => falsify::number(&mut self.rng, layer.agreed_time.0),
            false => layer.agreed_time.0,
        });
        let request = self.invent_request();
        let record = Record { request, time, deadline: layer.clock + FINALITY_MS };
        let piece = self.invent_piece(layer.term, Position(layer.next), layer.chain, &record, None);
        let signatures = vec![(self.id, piece.signature)];
        batch(piece, signatures)
    }

    /// Frames the other sequencer with two of its seals. A ban ends the pair's seals at once, so
    /// sometimes it convicts itself instead.
    fn evidence(&mut self) -> Option<Request> {
        let [mut one, mut other] = [*self.seals.last()?, *self.rng.pick(&self.seals)?];
        let convicts_itself = self.rng.permille(500);
        if convicts_itself {
            other.0 = Seal { chain: falsify::digest(&mut self.rng), ..one.0 };
            (one.1, other.1) = (self.sign(&one.0), self.sign(&other.0));
        }
        self.count(if convicts_itself { "convicts-itself" } else { "false-evidence" });
        let sequencer = if convicts_itself { self.id } else { 1 - self.id };
        let seals = [one, other].map(|(seal, signature)| (seal, Word::Seal, signature));
        Some(post("convict", Evidence { sequencer, seals }.to_wire()))
    }
}

fn batch(piece: Piece, signatures: Vec<(u8, Signature)>) -> Request {
    let Piece { before, first, records, seal, .. } = piece;
    post("batch", Batch { first: first.0, before, seal, signatures, records }.to_wire())
}

fn post(path: &str, body: Vec<u8>) -> Request {
    drive::request("POST", &format!("{PREFIX}{path}"), body)
}

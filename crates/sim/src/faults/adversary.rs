//! Byzantine replicas. Each runs the production replica, and an [`Adversary`] alters the messages
//! that it sends. [`Behaviour`] lists the alterations.

mod answers;
mod behaviour;
mod epochs;
mod forge;
mod lanes;
mod reports;

pub use behaviour::Behaviour;

use crate::{
    checks::model::fingerprint,
    world::{
        cluster::Cluster,
        process::{Engine, PeerMessage},
        rng::Rng,
    },
};
use bytes::Bytes;
use quorate_crypto::{VoteSigner, rejoin_statement};
use quorate_proof::{ReceivedResponse, cosignature_message, head_text};
use quorate_protocol::{
    adversary::Equivocates,
    wire::{
        Body, Header, Message as EngineMessage, Phase, PrePrepare, SiteMessage, Status, Vote,
        digest_of,
    },
};
use quorate_replica::{
    Message,
    message::{Cosign, Manifest, Page, Progress, Sync},
};
use quorate_types::{
    Asked, Batch, ClientSignature, Digest, Index, Item, PublicKey, Rejoin, ReplicaId, Report,
    Request, Salt, Signature, Slot, StableCertificate, Tally, UnixMillis, View, Wire,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

/// How many messages, requests and answers an adversary keeps, to send them again.
const HISTORY_MAX: usize = 64;

/// How many junk requests one adversary sends in a run. The limit lets runs settle.
const JUNK_MAX: u32 = 40;

/// The number of ways to forge an exchange.
const FORGERIES: u64 = 6;

/// How often one adversary claims to have lost its disk.
const LOSSES_MAX: u32 = 6;

/// The largest amount by which a rejoin report is inflated, in slots and in views.
const INFLATION_MAX: u64 = u64::MAX;

/// A message to one replica.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) to: ReplicaId,
    pub(crate) message: Arc<PeerMessage>,
    /// How long it is held back.
    pub(crate) after: Duration,
}

/// The filter between a Byzantine replica and the network.
#[derive(Debug)]
pub(crate) struct Adversary {
    me: ReplicaId,
    cluster: Arc<Cluster>,
    behaviours: BTreeSet<Behaviour>,
    deceived: BTreeSet<ReplicaId>,
    rng: Rng,
    received: VecDeque<Arc<PeerMessage>>,
    requests: VecDeque<Arc<Request>>,
    /// Requests that its gateway answered, with their answers.
    answers: VecDeque<(Request, ReceivedResponse)>,
    /// The certificate of its first snapshot.
    oldest: Option<Arc<StableCertificate>>,
    /// The replacements for its proposals, by engine instance, view and slot.
    proposals: BTreeMap<(u32, View, Slot), EngineMessage<Batch>>,
    /// The replacements for its outcome reports.
    reports: BTreeMap<Slot, Report>,
    /// The newest slot that a returning instance has announced.
    announced: Option<Slot>,
    /// The highest view and slot that any replica voted for, by engine instance.
    newest: BTreeMap<u32, (View, Slot)>,
    /// Payloads of invented proposals that a peer has requested.
    pending_payloads: Vec<PeerMessage>,
    rejoin: Option<Rejoin>,
    losses: u32,
    /// The previous epoch, whose keys have all leaked.
    previous: Option<Arc<Cluster>>,
    /// Its last messages.
    old_messages: Vec<Arc<PeerMessage>>,
    junk: u32,
    invented: Vec<Request>,
    injected: BTreeMap<&'static str, u64>,
}

impl Adversary {
    /// Creates the adversary of `me`. All adversaries of a run deceive the same replicas.
    pub(crate) fn new(
        me: ReplicaId,
        cluster: Arc<Cluster>,
        behaviours: BTreeSet<Behaviour>,
        deceived: BTreeSet<ReplicaId>,
        rng: Rng,
    ) -> Self {
        Self {
            me,
            cluster,
            behaviours,
            deceived,
            rng,
            received: VecDeque::new(),
            requests: VecDeque::new(),
            answers: VecDeque::new(),
            oldest: None,
            proposals: BTreeMap::new(),
            reports: BTreeMap::new(),
            announced: None,
            newest: BTreeMap::new(),
            pending_payloads: Vec::new(),
            rejoin: None,
            losses: 0,
            previous: None,
            old_messages: Vec::new(),
            junk: 0,
            invented: Vec::new(),
            injected: BTreeMap::new(),
        }
    }

    /// Returns how often each behaviour occurred.
    pub(crate) fn injected(&self) -> &BTreeMap<&'static str, u64> {
        &self.injected
    }

    /// Returns the requests that it invented. They may be ordered, because it may act as a client.
    pub(crate) fn invented(&self) -> &[Request] {
        &self.invented
    }

    /// Records an incoming message, to use it later.
    pub(crate) fn observe(&mut self, message: &Arc<PeerMessage>) {
        self.learn(message);
        if let Message::Ready { slot } = **message {
            self.announced = Some(slot);
        }
        if self.pending_payloads.len() < HISTORY_MAX {
            self.pending_payloads.extend(reports::invented_payload(message));
        }
        remember(&mut self.received, message.clone());
    }

    /// Keeps the first snapshot's certificate, to offer it forever.
    pub(crate) fn saved(&mut self, certificate: Arc<StableCertificate>) {
        self.oldest.get_or_insert(certificate);
    }

    /// Decides whether to forge its gateway's next answer.
    pub(crate) fn forges_answer(&mut self) -> bool {
        self.decides_to(Behaviour::ForgeAnswers, 600)
    }

    /// May return an old answer to replace the gateway's next one. For a request without a key, it
    /// is an answer to an equal request. Otherwise it is an answer to a different request.
    pub(crate) fn replays_answer(
        &mut self,
        request: &Request,
        answer: &ReceivedResponse,
    ) -> Option<ReceivedResponse> {
        if !self.behaviours.contains(&Behaviour::ReplayAnswers) {
            return None;
        }
        let keyed = request.field("idempotency-key").is_some();
        let fits = |(asked, _): &&(Request, ReceivedResponse)| {
            (fingerprint(asked) == fingerprint(request)) != keyed
        };
        let old: Vec<_> = self.answers.iter().filter(fits).map(|(_, old)| old.clone()).collect();
        let old = self.rng.pick(&old).cloned();
        remember(&mut self.answers, (request.clone(), answer.clone()));
        old.filter(|_| self.decides_to(Behaviour::ReplayAnswers, 600))
    }

    /// Returns the messages that actually leave when the replica sends `message`.
    pub(crate) fn send(
        &mut self,
        engine: &Engine,
        to: &[ReplicaId],
        message: PeerMessage,
    ) -> Vec<Outgoing> {
        self.learn(&message);
        let mut outgoing = Vec::new();
        for message in self.pending_payloads.drain(..).map(Arc::new) {
            let copy = |&to| Outgoing { to, message: message.clone(), after: Duration::ZERO };
            outgoing.extend(to.iter().map(copy));
        }
        if let Message::Progress(progress) = &message {
            self.send_from_old_epoch(progress.executed, to, &mut outgoing);
            self.send_unprompted(to, &mut outgoing);
        }
        let mute_permille = if self.behaviours.len() == 1 { 1_000 } else { 200 };
        if self.decides_to(Behaviour::Mute, mute_permille) || self.drops(&message) {
            return outgoing;
        }
        let is_relayed = matches!(message, Message::Forward(_) | Message::RejoinOffer(_));
        let is_ordering =
            matches!(message, Message::Engine(_) | Message::Cosign(_) | Message::ExecProof(_));
        let message = Arc::new(self.alter(message));
        for &to in to {
            let withheld = is_ordering && self.deceived.contains(&to);
            if (is_relayed && self.decides_to(Behaviour::PassOnToFew, 600))
                || (withheld && self.decides_to(Behaviour::Withhold, 1_000))
                || self.withholds_batch(engine, to, &message)
            {
                continue;
            }
            let message = self.message_for(engine, to, &message);
            let late = self.decides_to(Behaviour::Delay, 800);
            let after = Duration::from_millis(if late { self.rng.range(1, 2_000) } else { 0 });
            outgoing.push(Outgoing { to, message, after });
        }
        outgoing
    }

    /// Decides whether to show a behaviour now, and counts it if so.
    fn decides_to(&mut self, behaviour: Behaviour, permille: u64) -> bool {
        let does = self.behaviours.contains(&behaviour) && self.rng.permille(permille);
        if does {
            *self.injected.entry(behaviour.name()).or_default() += 1;
        }
        does
    }

    /// Whether this replica fails to carry a message between sites, or to keep a promise.
    fn drops(&mut self, message: &PeerMessage) -> bool {
        let behaviour = match message {
            Message::Engine(it) => match it.body {
                Body::Steward(SiteMessage::Proposal(_)) | Body::Payload(_) => {
                    Behaviour::DropProposals
                }
                Body::Steward(SiteMessage::Accept(_)) | Body::Decided(_) => Behaviour::DropAccepts,
                _ => return false,
            },
            Message::ExecProof(_) => Behaviour::DropProofs,
            Message::OutcomeReports(_) => Behaviour::DropReports,
            // It keeps a partner waiting, and then leaves it alone.
            Message::Report(report) if Some(report.slot) == self.announced => Behaviour::ClaimReady,
            _ => return false,
        };
        self.decides_to(behaviour, 1_000)
    }

    /// Remembers the requests and rejoin reports in a message.
    fn learn(&mut self, message: &PeerMessage) {
        self.track_progress(message);
        match message {
            Message::Forward(all) => {
                all.iter().for_each(|it| remember(&mut self.requests, it.request.clone()))
            }
            Message::Engine(EngineMessage { body: Body::PrePrepare(proposal), .. }) => {
                for item in proposal.command.iter().flat_map(|batch| &batch.items) {
                    if let Item::Request(asked) = item {
                        remember(&mut self.requests, asked.request.clone());
                    }
                }
            }
            Message::RejoinReport { nonce, report } => {
                if let Some(rejoin) = &mut self.rejoin
                    && rejoin.nonce == *nonce
                    && rejoin.reports.iter().all(|other| other.reporter != report.reporter)
                {
                    rejoin.reports.push((**report).clone());
                }
            }
            _ => {}
        }
    }

    /// Returns the version of a message for one receiver. Equivocation splits the receivers in two.
    fn message_for(
        &mut self,
        engine: &Engine,
        to: ReplicaId,
        message: &Arc<PeerMessage>,
    ) -> Arc<PeerMessage> {
        if let Message::RejoinReport { nonce, report } = &**message
            && self.decides_to(Behaviour::InflateReports, 700)
        {
            let mut report = report.clone();
            let further = self.rng.range(1, INFLATION_MAX);
            report.executed = Slot(report.executed.0.saturating_add(further));
            report.view = View(report.view.0.saturating_add(further));
            let bytes = rejoin_statement(&self.cluster.domain, nonce, to, &report);
            report.signature = self.key().sign(&bytes);
            return Arc::new(Message::RejoinReport { nonce: *nonce, report });
        }
        if let Message::Report(report) = &**message
            && self.deceived.contains(&to)
            && self.decides_to(Behaviour::ReportTwice, 700)
        {
            return Arc::new(Message::Report(self.other_report(report)));
        }
        let Message::Engine(inner) = &**message else { return message.clone() };
        if !self.deceived.contains(&to) || !self.behaviours.contains(&Behaviour::Equivocate) {
            return message.clone();
        }
        let Some(other) = engine.contradiction(inner) else { return message.clone() };
        *self.injected.entry(Behaviour::Equivocate.name()).or_default() += 1;
        Arc::new(Message::Engine(other))
    }

    fn alter(&mut self, message: PeerMessage) -> PeerMessage {
        let altered = match message {
            Message::Cosign(cosign) if self.decides_to(Behaviour::CosignWrongly, 500) => {
                Message::Cosign(self.cosign_wrongly(cosign))
            }
            Message::Cosign(mut cosign) if self.decides_to(Behaviour::CosignBadly, 500) => {
                let at = usize::try_from(self.rng.below(64)).unwrap_or(0);
                cosign.signature.0[at] ^= 1 << self.rng.below(8);
                Message::Cosign(cosign)
            }
            Message::ExecProof(mut proof) if self.decides_to(Behaviour::CosignWrongly, 500) => {
                Arc::make_mut(&mut proof).head.root.0[0] ^= 1;
                Message::ExecProof(proof)
            }
            Message::Progress(progress) if self.decides_to(Behaviour::Boast, 700) => {
                let ahead = self.rng.range(1, 1 << 40);
                let boast = |slot: Slot| Slot(slot.0.saturating_add(ahead));
                let (executed, stable) = (boast(progress.executed), boast(progress.stable));
                Message::Progress(Progress { executed, stable })
            }
            Message::Sync(sync) => Message::Sync(self.alter_sync(sync)),
            Message::Approvals(all) => Message::Approvals(self.shorten_approvals(all)),
            Message::Report(report) => Message::Report(self.falsify_report(report)),
            Message::Answer { slot, response } => {
                Message::Answer { slot, response: self.falsify_answer(response) }
            }
            Message::Engine(inner) => Message::Engine(self.alter_engine_message(inner)),
            other => other,
        };
        if !self.behaviours.contains(&Behaviour::Corrupt) || !self.rng.permille(125) {
            return altered;
        }
        let corrupt = self.corrupt(&altered);
        if let Some(corrupt) = &corrupt {
            if let Message::Forward(requests) = corrupt {
                self.invented.extend(requests.iter().map(|asked| Request::clone(&asked.request)));
            }
            *self.injected.entry(Behaviour::Corrupt.name()).or_default() += 1;
        }
        corrupt.unwrap_or(altered)
    }

    /// Flips one bit of a message. Returns `None` if the result does not decode.
    fn corrupt(&mut self, message: &PeerMessage) -> Option<PeerMessage> {
        let mut bytes = message.to_wire();
        let at = usize::try_from(self.rng.below(bytes.len() as u64)).ok()?;
        *bytes.get_mut(at)? ^= 1 << self.rng.below(8);
        PeerMessage::from_wire(&bytes, bytes.len()).ok()
    }

    /// Validly signs a head with a wrong root. All Byzantine replicas choose the same root.
    fn cosign_wrongly(&self, cosign: Cosign) -> Cosign {
        let mut head = cosign.head;
        head.root.0[0] ^= 0xff;
        let text = head_text(self.cluster.policy.origin_text(), &head);
        let message = cosignature_message(&text, cosign.time.seconds());
        let signature = self.cluster.keys.cosigner(self.me).cosign(&message);
        Cosign { head, signature, ..cosign }
    }

    // --- state transfer ------------------------------------------------------------------------

    fn alter_sync(&mut self, sync: Sync) -> Sync {
        match sync {
            Sync::Page(page) => {
                let page = match self.decides_to(Behaviour::ForgePages, 600) {
                    true => self.forge_exchanges(page),
                    false => page,
                };
                let page = match self.decides_to(Behaviour::ForgeSignatures, 600) {
                    true => self.forge_signatures(page),
                    false => page,
                };
                match self.decides_to(Behaviour::MisplacePages, 600) {
                    true => Sync::Page(self.misplace(page)),
                    false => Sync::Page(page),
                }
            }
            Sync::State { slot, map, from, mut page }
                if self.decides_to(Behaviour::ForgeState, 600) =>
            {
                let position = self.rng.below(page.items.len() as u64);
                let item = usize::try_from(position).ok().and_then(|at| page.items.get_mut(at));
                match (item, self.rng.below(3)) {
                    (Some((_, value)), 0) => *value = Bytes::from_static(b"forged"),
                    (Some((key, _)), 1) => *key = Bytes::from_static(b"forged"),
                    (Some(_), _) => {
                        page.items.pop();
                    }
                    (None, _) => page.items.push((Bytes::from("new"), Bytes::from("forged"))),
                }
                Sync::State { slot, map, from, page }
            }
            Sync::Manifest(newest) => {
                let certificate = self.maybe_oldest(newest.certificate);
                Sync::Manifest(Manifest { certificate: self.forged_certificate(certificate) })
            }
            Sync::Certificate(newest) => {
                let certificate = self.maybe_oldest(newest);
                Sync::Certificate(self.forged_certificate(certificate))
            }
            other => other,
        }
    }

    fn maybe_oldest(&mut self, newest: Arc<StableCertificate>) -> Arc<StableCertificate> {
        match self.oldest.clone() {
            Some(old) if old != newest && self.decides_to(Behaviour::OfferOldSnapshots, 700) => old,
            _ => newest,
        }
    }

    /// Keeps the entries of a page, but forges or removes their exchanges.
    fn forge_exchanges(&mut self, mut page: Page) -> Page {
        let choice = self.rng.below(FORGERIES);
        for item in &mut page.items {
            let Some(exchange) = &mut item.exchange else { continue };
            let mut request = Request::clone(&exchange.request);
            match choice {
                0 => request.body = Bytes::from_static(b"forged"),
                1 => request.salt = Salt([0xff; 16]),
                2 => exchange.response.body = Bytes::from_static(b"forged"),
                3 => request.fields.push(("x-forged".to_owned(), "1".to_owned())),
                4 => exchange.response.fields.push(("x-forged".to_owned(), "1".to_owned())),
                _ => {
                    item.exchange = None;
                    break;
                }
            }
            exchange.request = Arc::new(request);
            if self.rng.permille(500) {
                break;
            }
        }
        page
    }

    /// Keeps the entries and exchanges of a page, but forges or removes the client signatures.
    fn forge_signatures(&mut self, mut page: Page) -> Page {
        let choice = self.rng.below(5);
        for item in &mut page.items {
            match (choice, &mut item.exchange, &mut item.opening) {
                (0, Some(exchange), _) => Arc::make_mut(&mut exchange.request).signature = None,
                (1 | 2, Some(exchange), _) => {
                    let other = another_signature(&exchange.request);
                    Arc::make_mut(&mut exchange.request).signature = Some(other);
                }
                (3, _, opening) => *opening = None,
                (_, _, Some(opening)) => opening.table.0[0] ^= 1,
                _ => continue,
            }
            if self.rng.permille(500) {
                break;
            }
        }
        page
    }

    /// Changes a page so that its entries are not the requested ones.
    fn misplace(&mut self, mut page: Page) -> Page {
        match self.rng.below(6) {
            0 => page.from = page.from.next(),
            1 => page.size = page.size.saturating_add(1),
            2 => page.items.reverse(),
            3 if page.items.len() > 1 => {
                page.items.remove(0);
            }
            4 => {
                if let Some(last) = page.items.last().cloned() {
                    page.items.push(last);
                }
            }
            _ => {
                if let Some(item) = page.items.first_mut() {
                    item.entry = item.entry.replace('1', "2");
                }
            }
        }
        page
    }

    // --- ordering ------------------------------------------------------------------------------

    fn boast(&mut self, status: &mut Status) {
        let ahead = self.rng.range(1, 1 << 40);
        status.committed = Slot(status.committed.0.saturating_add(ahead));
        status.stable = Slot(status.stable.0.saturating_add(ahead));
        status.view = View(status.view.0 + self.rng.below(5));
        status.suspects |= self.rng.permille(500);
        status.stages.clear();
    }

    fn alter_engine_message(&mut self, message: EngineMessage<Batch>) -> EngineMessage<Batch> {
        let instance = message.instance;
        let body = match message.body {
            Body::PrePrepare(_) => return self.propose_oddly(message),
            Body::Status(mut status) if self.decides_to(Behaviour::Boast, 500) => {
                self.boast(&mut status);
                Body::Status(status)
            }
            Body::Statuses(mut all) if self.decides_to(Behaviour::Boast, 500) => {
                Arc::make_mut(&mut all).iter_mut().for_each(|(_, status)| self.boast(status));
                Body::Statuses(all)
            }
            Body::ViewChange(mut view_change)
                if view_change.signer == self.me
                    && !view_change.prepared.is_empty()
                    && self.decides_to(Behaviour::Forget, 800) =>
            {
                view_change.prepared.clear();
                let statement = view_change.statement(&self.cluster.domain, instance);
                view_change.signature = self.key().sign(&statement);
                Body::ViewChange(view_change)
            }
            Body::ViewChange(mut view_change)
                if view_change.signer == self.me
                    && self.decides_to(Behaviour::InventPrepared, 800) =>
            {
                self.invent_prepared(instance, &mut view_change);
                Body::ViewChange(view_change)
            }
            Body::HybsterViewChange(view_change) if view_change.signer == self.me => {
                Body::HybsterViewChange(self.falsify_view_change(instance, view_change))
            }
            Body::Stable(certificate) => Body::Stable(self.forged_certificate(certificate)),
            Body::Prepares(mut short) if self.decides_to(Behaviour::InventPrepared, 500) => {
                short.prepares.pop();
                Body::Prepares(short)
            }
            body => self.swap_command(body),
        };
        EngineMessage { instance, body }
    }

    fn key(&self) -> VoteSigner {
        self.cluster.keys.vote_signer(self.me)
    }

    /// May replace this replica's own proposal. Retransmissions get the same replacement.
    fn propose_oddly(&mut self, message: EngineMessage<Batch>) -> EngineMessage<Batch> {
        let Body::PrePrepare(PrePrepare { vote, command: Some(batch) }) = &message.body else {
            return message;
        };
        let odd = [Behaviour::ProposeOddly, Behaviour::WithholdOutcome, Behaviour::ForgeOutcome];
        if vote.signer != self.me
            || odd.iter().all(|behaviour| !self.behaviours.contains(behaviour))
        {
            return message;
        }
        let position = (message.instance, vote.header.view, vote.header.slot);
        if let Some(cached) = self.proposals.get(&position) {
            return cached.clone();
        }
        let mut odd = message.clone();
        let mut command = self.tamper_with_outcome(batch);
        if self.decides_to(Behaviour::ProposeOddly, 500) {
            command = Some(Arc::new(self.odd_batch(Batch::clone(batch))));
        }
        if command.as_ref() != Some(batch) {
            let header = Header { digest: digest_of(command.as_deref()), ..vote.header };
            let (key, domain) = (self.key(), &self.cluster.domain);
            let vote =
                Vote::sign(header, Phase::PrePrepare, self.me, &key, domain, message.instance);
            odd.body = Body::PrePrepare(PrePrepare { vote, command });
        }
        self.proposals.insert(position, odd.clone());
        odd
    }

    fn odd_batch(&mut self, mut batch: Batch) -> Batch {
        if let Some(decoy) = epochs::decoy(&batch) {
            batch.items.insert(0, decoy);
            return batch;
        }
        match self.rng.below(7) {
            0 => batch.items.extend(batch.items.clone()),
            1 => batch.items.clear(),
            2 => {
                // The time may be within the backups' tolerance, or beyond it.
                let off = self.rng.range(0, 4_000);
                batch.time = UnixMillis((batch.time.0 + off).saturating_sub(2_000));
            }
            3 => {
                let (replica, nonce) = (self.me, Digest([0x77; 32]));
                let rejoin = Rejoin { replica, nonce, reports: Vec::new() };
                batch.items.push(Item::Rejoin(rejoin));
            }
            4 => batch.items.reverse(),
            _ => batch.items.extend(self.junk().map(Item::Request)),
        }
        batch
    }

    // --- unprompted messages -------------------------------------------------------------------

    /// Adds messages that the replica itself would not send.
    fn send_unprompted(&mut self, to: &[ReplicaId], outgoing: &mut Vec<Outgoing>) {
        let mut messages = Vec::new();
        if self.behaviours.contains(&Behaviour::Replay) {
            for _ in 0..self.rng.below(4) {
                let old = self.rng.pick(self.received.make_contiguous()).cloned();
                if old.is_some() && self.decides_to(Behaviour::Replay, 1_000) {
                    messages.extend(old);
                }
            }
        }
        if self.junk < JUNK_MAX && self.decides_to(Behaviour::SendJunk, 700) {
            let junk = (0..self.rng.range(1, 4)).filter_map(|_| self.junk());
            messages.push(Arc::new(Message::Forward(junk.collect())));
        }
        if let Some(slot) = self.announced
            && self.decides_to(Behaviour::ClaimReady, 1_000)
        {
            messages.push(Arc::new(Message::Ready { slot }));
        }
        messages.extend(self.claim_loss().map(Arc::new));
        messages.extend(self.vote_to_reinstate_all().map(Arc::new));
        messages.extend(self.forged_messages().into_iter().map(Arc::new));
        for message in messages {
            for &to in to.iter().filter(|_| self.rng.permille(700)) {
                outgoing.push(Outgoing { to, message: message.clone(), after: Duration::ZERO });
            }
        }
    }

    /// Takes the next step of a needless rejoin: asks for reports, and offers them once it has a
    /// quorum.
    fn claim_loss(&mut self) -> Option<PeerMessage> {
        if self.losses >= LOSSES_MAX || !self.decides_to(Behaviour::ClaimLoss, 500) {
            return None;
        }
        match &self.rejoin {
            Some(rejoin)
                if Tally::of(
                    self.cluster.committee,
                    rejoin.reports.iter().map(|it| it.reporter),
                )
                .is_quorum() =>
            {
                self.losses += 1;
                self.rejoin.take().map(Message::RejoinOffer)
            }
            Some(rejoin) => Some(Message::RejoinAsk { nonce: rejoin.nonce }),
            None => {
                let mut nonce = Digest([0; 32]);
                nonce.0[..16].copy_from_slice(&self.rng.draw_bytes());
                self.rejoin = Some(Rejoin { replica: self.me, nonce, reports: Vec::new() });
                Some(Message::RejoinAsk { nonce })
            }
        }
    }

    /// Returns a request that no client made in this form.
    fn junk(&mut self) -> Option<Asked> {
        self.junk += 1;
        let known = self.rng.pick(self.requests.make_contiguous()).cloned();
        let mut request = match (self.rng.below(6), known) {
            // A client's request is repeated or changed, or its salt is reused.
            (0, Some(known)) => Request { salt: Salt(self.rng.draw_bytes()), ..(*known).clone() },
            (1, Some(known)) => Request { body: Bytes::from("other"), ..(*known).clone() },
            (2, Some(known)) => {
                let (salt, path) = (Salt(self.rng.draw_bytes()), "/kv/k0".to_owned());
                Request { salt, path, method: "DELETE".to_owned(), ..(*known).clone() }
            }
            (3, Some(known)) => Request { salt: known.salt, ..self.invent_request() },
            (4, _) => {
                Request { fields: vec![("host".into(), "x".into())], ..self.invent_request() }
            }
            _ => self.invent_request(),
        };
        if request.signature.is_none() {
            self.invented.push(request.clone());
        } else if self.rng.permille(300) {
            // The client did not sign this version. Without the signature it is a new request.
            request.signature = None;
            self.invented.push(request.clone());
        }
        let since = Index(*self.rng.pick(&[0, 10, 100, u64::MAX]).unwrap_or(&0));
        Some(Asked { request: Arc::new(request), since })
    }

    fn invent_request(&mut self) -> Request {
        let key = format!("\"junk-{}-{:032x}\"", self.me, self.rng.draw());
        Request {
            method: if self.rng.permille(800) { "PUT".to_owned() } else { "NO PE".to_owned() },
            path: format!("/kv/k{}", self.rng.below(3)),
            query: "?".to_owned(),
            fields: vec![("idempotency-key".to_owned(), key)],
            body: Bytes::from_static(b"junk"),
            salt: Salt(self.rng.draw_bytes()),
            signature: None,
        }
    }
}

/// Adds an item to a history, and drops the oldest one if the history is full.
fn remember<T>(history: &mut VecDeque<T>, item: T) {
    history.push_back(item);
    if history.len() > HISTORY_MAX {
        history.pop_front();
    }
}

/// Returns a made-up signature under the client's key. A reader of the log does not verify client
/// signatures again, so it looks plausible.
fn another_signature(request: &Request) -> ClientSignature {
    let known = request.signature.clone();
    let (key, params) = known.map_or((PublicKey([7; 32]), String::new()), |it| (it.key, it.params));
    ClientSignature { key, params, signature: Signature([0x5a; 64]) }
}

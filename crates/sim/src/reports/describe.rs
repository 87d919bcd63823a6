//! Describes messages, timers and faults for traces.

use crate::{
    faults::{plain::Plain as _, plan::Fault},
    world::{
        machine_id::MachineId,
        process::{PeerMessage, TimerName},
    },
};
use quorate_protocol::{
    dqbft, ordering,
    wire::{
        Body, GroupRecord, Header, HybsterViewChange, Message as EngineMessage, Prepared,
        SiteMessage, Stage, Status, ViewChange,
    },
};
use quorate_replica::{
    Message, Timer,
    message::{StateMap, Sync},
    reads::ReadMessage,
};
use quorate_types::{
    Batch, Digest, Item, ReplicaId, Request, Slot, StableCertificate, Wire as _, lanes::owner_of,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// A readable summary of a message.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Description {
    /// The name of the message's type.
    pub kind: &'static str,
    /// The view and slot, or another position. Empty if the message has none.
    pub position: String,
    /// Further details. May be empty.
    pub details: String,
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind)?;
        if !self.position.is_empty() {
            write!(f, " {}", self.position)?;
        }
        if !self.details.is_empty() {
            write!(f, " ({})", self.details)?;
        }
        Ok(())
    }
}

fn description(
    kind: &'static str,
    position: impl Into<String>,
    details: impl Into<String>,
) -> Description {
    Description { kind, position: position.into(), details: details.into() }
}

/// Formats the first four bytes of a digest.
#[must_use]
pub fn short(digest: &Digest) -> String {
    digest.0.iter().take(4).map(|byte| format!("{byte:02x}")).collect()
}

/// Describes a message between replicas.
#[must_use]
pub fn describe(message: &PeerMessage) -> Description {
    match message {
        Message::Engine(message) => describe_engine(message),
        Message::Forward(requests) => {
            let first = requests.first().map(|first| format!(": {}", request_line(&first.request)));
            let details = pluralise(requests.len(), "request") + &first.unwrap_or_default();
            description("Forward", "", details)
        }
        Message::Cosign(cosign) | Message::CosignWithShare(cosign, _) => {
            let root = short(&cosign.head.root);
            let details = format!("log size {}, root {root}", cosign.head.size);
            description("Cosign", format!("s{}", cosign.slot), details)
        }
        Message::ExecProof(proof) | Message::ExecProofWithSum(proof, _) => {
            let (size, signers) = (proof.head.size, names(proof.signatures.signers()));
            description("ExecProof", "", format!("log size {size}, cosigned by {signers}"))
        }
        Message::Progress(progress) => {
            let details = format!("stable s{}", progress.stable);
            description("Progress", format!("s{}", progress.executed), details)
        }
        Message::Sync(sync) => describe_sync(sync),
        Message::RejoinAsk { nonce } => {
            description("RejoinAsk", "", format!("nonce {}", short(nonce)))
        }
        Message::RejoinReport { nonce, report } => {
            let (executed, stable) = (report.executed, report.stable_slot());
            let known = format!("executed s{executed}, stable s{stable}, nonce {}", short(nonce));
            description("RejoinReport", format!("v{}", report.view), known)
        }
        Message::RejoinOffer(rejoin) => {
            let reports = names(rejoin.reports.iter().map(|report| report.reporter));
            let details = format!("reports of {reports}, nonce {}", short(&rejoin.nonce));
            description("RejoinOffer", rejoin.replica.to_string(), details)
        }
        Message::Report(report) => {
            let answers = report.answers.iter().map(|answer| match answer {
                Some(digest) => short(digest),
                None => "no answer".to_owned(),
            });
            let answers: Vec<String> = answers.collect();
            description("Report", format!("s{}", report.slot), answers.join(", "))
        }
        Message::OutcomeReports(reports) => {
            let slot = reports.first().map_or(Slot(0), |report| report.slot);
            let details = format!("reports of {}", names(reports.iter().map(|it| it.reporter)));
            description("OutcomeReports", format!("s{slot}"), details)
        }
        Message::Ready { slot } => description("Ready", format!("s{slot}"), String::new()),
        Message::AskAnswer { slot, digest } => {
            description("AskAnswer", format!("s{slot}"), short(digest))
        }
        Message::Read(ReadMessage::Ask(it)) => {
            description("AskReads", format!("s{}", it.slot), format!("batch {}", it.id))
        }
        Message::Read(ReadMessage::Reply(id, _)) => {
            description("ReadReply", "", format!("batch {id}"))
        }
        Message::Approvals(all) => description("Approvals", "", format!("{} signed", all.len())),
        Message::Greeting(greeting) => {
            let details = if greeting.votes { "votes" } else { "does not vote" };
            description("Greeting", "", format!("disk {}, {details}", short(&greeting.disk)))
        }
        Message::Answer { slot, response } => {
            description("Answer", format!("s{slot}"), format!("status {}", response.status))
        }
    }
}

fn describe_engine(message: &EngineMessage<Batch>) -> Description {
    let inner = describe_body(&message.body);
    match owner_of(message.instance) {
        Some(owner) => Description { position: format!("{} of {owner}", inner.position), ..inner },
        None => inner,
    }
}

fn describe_body(body: &Body<Batch>) -> Description {
    let of_vote =
        |kind, header: &Header| description(kind, position(header), short(&header.digest));
    match body {
        Body::PrePrepare(proposal) => {
            let (header, batch) = (&proposal.vote.header, items(proposal.command.as_deref()));
            let details = format!("{}, {batch}", short(&header.digest));
            description("PrePrepare", position(header), details)
        }
        Body::Prepare(vote) => of_vote("Prepare", &vote.header),
        Body::Commit(vote) => of_vote("Commit", &vote.header),
        Body::Decided(decided) => {
            let commits = names(decided.commits.iter().map(|ballot| ballot.signer));
            let (header, batch) = (&decided.header, items(decided.command.as_deref()));
            let details = format!("{}, {batch}, commits of {commits}", short(&header.digest));
            description("Decided", position(header), details)
        }
        Body::ViewChange(it) => description("ViewChange", format!("v{}", it.view), prepared(it)),
        Body::NewView(new_view) => {
            let each = new_view.view_changes.iter().map(|it| (it.signer, prepared(it)));
            description("NewView", format!("v{}", new_view.view), by_signer(each))
        }
        Body::Status(status) => describe_status(status),
        Body::Statuses(all) => {
            let each = all.iter().map(|(instance, status)| {
                let name =
                    owner_of(*instance).map_or("order".to_owned(), |it| format!("lane {it}"));
                let inner = describe_status(status);
                format!("{name} {} {}", inner.position, inner.details)
            });
            description("Status", "", each.collect::<Vec<_>>().join("; "))
        }
        Body::ReinstateVotes(votes) => {
            let lane = votes.first().and_then(|it| Some((it.view, owner_of(it.instance)?)));
            let lane = lane.map(|(view, owner)| format!("v{view} of {owner}")).unwrap_or_default();
            description("ReinstateVotes", lane, names(votes.iter().map(|vote| vote.signer)))
        }
        Body::Steward(message) => describe_site_message(message),
        Body::Poll(it) => describe_prepared("Poll", it),
        Body::GroupRecord(proof) => describe_record(&proof.answer.response.body),
        Body::Fetch(it) => description("Fetch", format!("s{}", it.slot), short(&it.digest)),
        Body::Payload(payload) => {
            let details = format!("{}, {}", short(&payload.digest), items(Some(&payload.command)));
            description("Payload", format!("s{}", payload.slot), details)
        }
        Body::Stable(certificate) => describe_certificate("Stable", certificate),
        Body::HybsterViewChange(it) => {
            description("HybsterViewChange", format!("v{}", it.view), counter_history(it))
        }
        Body::HybsterNewView(new_view) => {
            let each = new_view.view_changes.iter().map(|it| (it.signer, counter_history(it)));
            description("HybsterNewView", format!("v{}", new_view.view), by_signer(each))
        }
        Body::Prepares(it) => describe_prepared("Prepares", it),
        Body::Collected(it) => {
            let (digest, votes) = (short(&it.header.digest), names(it.votes.signers()));
            description("Collected", position(&it.header), format!("{digest}, votes of {votes}"))
        }
        Body::Ack(ack) => description("Ack", format!("v{}", ack.view), short(&ack.digest)),
        Body::Established(it) => {
            let (summary, acks) = (&it.summary, names(it.acks.iter().map(|ack| ack.signer)));
            let details = format!("from s{}, acknowledged by {acks}", summary.stable);
            description("Established", format!("v{}", summary.view), details)
        }
    }
}

fn by_signer(view_changes: impl Iterator<Item = (ReplicaId, String)>) -> String {
    let each = view_changes.map(|(signer, text)| format!("{signer} {}", text.replace(", ", " ")));
    each.collect::<Vec<_>>().join(", ")
}

fn describe_status(status: &Status) -> Description {
    let mut details = vec![format!("committed s{}, stable s{}", status.committed, status.stable)];
    let stages = status.stages.iter().map(|stage| match stage {
        Stage::Nothing => '.',
        Stage::Proposed => 'o',
        Stage::Prepared => 'p',
        Stage::Decided => 'd',
    });
    let stages: String = stages.collect();
    if !stages.is_empty() {
        details.push(format!("then {stages}"));
    }
    for (is_set, text) in [
        (!status.active, "view not started"),
        (status.suspects, "suspects the primary"),
        (status.pull, "asks for decisions"),
    ] {
        details.extend(is_set.then(|| text.to_owned()));
    }
    description("Status", format!("v{}", status.view), details.join(", "))
}

fn describe_sync(sync: &Sync) -> Description {
    let map = |map: &StateMap| match map {
        StateMap::Service => "service",
        StateMap::Replay => "replay table",
    };
    match sync {
        Sync::AskCertificate => description("AskCertificate", "", ""),
        Sync::Certificate(certificate) => describe_certificate("Certificate", certificate),
        Sync::AskPage { from, size } => {
            description("AskPage", format!("from {from}"), format!("log size {size}"))
        }
        Sync::Page(page) => {
            let end = page.from.0.saturating_add(page.items.len() as u64);
            let position = format!("{}..{end}", page.from);
            description("Page", position, format!("log size {}", page.size))
        }
        Sync::AskEntries { from, size } => {
            description("AskEntries", format!("from {from}"), format!("log size {size}"))
        }
        Sync::Entries(entries) => {
            let end = entries.page.from.0.saturating_add(entries.page.items.len() as u64);
            let position = format!("{}..{end}", entries.page.from);
            description("Entries", position, format!("log size {}", entries.page.size))
        }
        Sync::AskManifest => description("AskManifest", "", ""),
        Sync::NoSnapshot => description("NoSnapshot", "", ""),
        Sync::Manifest(manifest) => describe_certificate("Manifest", &manifest.certificate),
        Sync::AskState { slot, map: state_map, from } => {
            let details = format!("{} from bucket {}", map(state_map), from.bucket);
            description("AskState", format!("s{slot}"), details)
        }
        Sync::State { slot, map: state_map, from, page } => {
            let items = pluralise(page.items.len(), "item");
            let details = format!("{} from bucket {}, {items}", map(state_map), from.bucket);
            description("State", format!("s{slot}"), details)
        }
    }
}

fn describe_certificate(kind: &'static str, certificate: &StableCertificate) -> Description {
    let signers = names(certificate.cosignatures.iter().map(|it| it.replica));
    let head = &certificate.head;
    let details = format!("log size {}, root {}, {signers}", head.size, short(&head.root));
    description(kind, format!("s{}", certificate.slot()), details)
}

fn describe_record(bytes: &[u8]) -> Description {
    let (position, details) = GroupRecord::from_wire(bytes, bytes.len())
        .map(|it| {
            let details = format!("{} leads, {} complain", it.leader, it.complaints.len());
            (format!("v{} s{}", it.term, it.height), details)
        })
        .unwrap_or_default();
    description("GroupRecord", position, details)
}

fn describe_prepared(kind: &'static str, prepared: &Prepared) -> Description {
    description(
        kind,
        position(&prepared.header),
        names(prepared.prepares.iter().map(|it| it.signer)),
    )
}

fn describe_site_message(message: &SiteMessage<Batch>) -> Description {
    let (kind, header, details) = match message {
        SiteMessage::Proposal(it) => {
            ("SiteProposal", it.prepared.header, items(it.command.as_deref()))
        }
        SiteMessage::Accept(it) => {
            ("SiteAccept", it.header, names(it.commits.iter().map(|it| it.signer)))
        }
        SiteMessage::ChangeVotes(it) => {
            let details = format!("wants v{}, turns {:?}", it.view_vote, it.turn_votes);
            return description("ChangeVotes", format!("v{}", it.view), details);
        }
    };
    let details = format!("{}, {details}", short(&header.digest));
    description(kind, format!("v{} s{}", header.view, header.slot), details)
}

fn position(header: &Header) -> String {
    format!("v{} s{}", header.view, header.slot)
}

/// Summarises the base view and the votes that a Hybster view-change message accounts for.
fn counter_history(view_change: &HybsterViewChange) -> String {
    let base = view_change.base.as_ref().map(|base| format!("from v{}", base.summary.view));
    let mut text = base.unwrap_or_else(|| "no base view".to_owned());
    text += &format!(", stable s{}", view_change.stable);
    for entry in &view_change.entries {
        text += &format!(", s{} in v{}", entry.header.slot, entry.header.view);
    }
    text
}

fn prepared(view_change: &ViewChange) -> String {
    let mut text = format!("stable s{}", view_change.stable);
    for prepared in &view_change.prepared {
        let header = &prepared.header;
        text += &format!(", s{} in v{}", header.slot, header.view);
    }
    text
}

/// Summarises the items of a batch.
fn items(command: Option<&Batch>) -> String {
    let Some(batch) = command else { return "no-op".to_owned() };
    let others = batch.items.iter().filter_map(|item| match item {
        Item::Rejoin(rejoin) => Some(format!("rejoin of {}", rejoin.replica)),
        Item::Outcome(outcome) => Some(format!("outcome of s{}", outcome.slot)),
        Item::Reference(it) | Item::Strike(it, _) => {
            let owner = owner_of(it.instance).unwrap_or_default();
            Some(format!("{} of {owner}", it.number))
        }
        Item::Request(_) => None,
    });
    let others: Vec<String> = others.collect();
    let requests = batch.items.len() - others.len();
    let requests = match requests {
        0 if !others.is_empty() => Vec::new(),
        _ => vec![pluralise(requests, "request")],
    };
    [requests, others].concat().join(", ")
}

/// Returns a request's method and path.
#[must_use]
pub fn request_line(request: &Request) -> String {
    format!("{} {}", request.method, request.path)
}

/// Describes why a timer fired.
#[must_use]
pub fn timer(timer: &TimerName) -> &'static str {
    match timer {
        Timer::Engine(dqbft::Timer::Of(_, ordering::Timer::Progress)) => "progress timeout",
        Timer::Engine(dqbft::Timer::Of(_, ordering::Timer::Status) | dqbft::Timer::Status) => {
            "status timer"
        }
        Timer::Engine(dqbft::Timer::Of(_, ordering::Timer::Voting(_))) => "voting timer",
        Timer::Engine(dqbft::Timer::Gather) => "reference batching timer",
        Timer::Engine(dqbft::Timer::Watch) => "lane watchdog timer",
        Timer::Request => "request timeout",
        Timer::Progress => "progress announcement timer",
        Timer::Batch => "batch timer",
        Timer::Sync => "state transfer timeout",
        Timer::Read => "timeout for reads",
        Timer::SiteReports => "timeout for the site's reports",
        Timer::Reports => "outcome report timeout",
    }
}

fn names(replicas: impl IntoIterator<Item = ReplicaId>) -> String {
    let names: Vec<String> = replicas.into_iter().map(|it| it.to_string()).collect();
    if names.is_empty() { "nobody".to_owned() } else { names.join(" ") }
}

/// Describes a fault.
#[must_use]
pub fn fault(fault: &Fault, name: impl Fn(MachineId) -> String) -> String {
    match fault {
        Fault::Crash { machines: names, power, down, empty } => {
            let kind = match (empty, power) {
                (true, _) => "lost disk",
                (false, true) => "power loss",
                (false, false) => "crash",
            };
            let names: Vec<String> = names.iter().map(|&at| name(at)).collect();
            format!("{kind}: {}, down for {}", names.join(" "), down.to_plain())
        }
        Fault::Cut { links: cut, duration } => {
            format!("cut: {}, for {}", links(cut, name), duration.to_plain())
        }
        Fault::Counter { at, kind, duration } => {
            format!("{}: {}, after {}", kind.name(), name(*at), duration.to_plain())
        }
        Fault::Disk { at, kind, duration } if kind.lasts() => {
            format!("disk of {}: {kind}, for {}", name(*at), duration.to_plain())
        }
        Fault::Disk { at, kind, .. } => format!("disk of {}: {kind}", name(*at)),
    }
}

/// Lists directed links, grouped by sender.
#[must_use]
pub fn links(
    links: &BTreeSet<(MachineId, MachineId)>,
    name: impl Fn(MachineId) -> String,
) -> String {
    let mut from: BTreeMap<MachineId, Vec<String>> = BTreeMap::new();
    for &(a, b) in links {
        from.entry(a).or_default().push(name(b));
    }
    let from = from.into_iter().map(|(a, to)| format!("{} -> {}", name(a), to.join(" ")));
    from.collect::<Vec<_>>().join(", ")
}

fn pluralise(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

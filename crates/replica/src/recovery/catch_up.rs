//! Handles the messages of state transfer, both as the lagging replica and as its peer.
//!
//! [`Syncer`] checks each answer against the target's certificate. This file also checks what no
//! entry proves, and tells the dispatcher what to do with the log.

use super::{
    candidates::Snapshots,
    entries::Question,
    snapshot::Snapshot,
    sync::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, Piece, Step, Stored, Syncer},
};
use crate::{
    config::Config,
    message::{Manifest, Message, Sync},
    pipeline::{
        execute::Rules,
        log::Log,
        signatures::{self, Signatures},
    },
    port::{Effect, Effects},
};
use quorate_protocol::{Protocol, To};
use quorate_types::{LogItem, ReplicaId, StableCertificate};
use std::sync::Arc;

/// What the dispatcher must do after a message of state transfer.
pub(crate) enum TransferAction {
    /// Do nothing.
    Wait,
    /// Check this certificate, then adopt it or transfer its state.
    Adopt(Arc<StableCertificate>),
    /// Only request the next page.
    Continue,
    /// Execute these whole slots.
    Execute(Vec<Vec<LogItem>>),
    /// Append these items without executing them, and keep the seal behind them.
    Store { items: Vec<LogItem>, seal: Option<Signatures> },
    /// Replace the state.
    Install(Box<Snapshot>),
    /// Stop the replica for this reason.
    Halt(String),
}

/// Whether a message asks for data, as opposed to delivering some.
pub(super) fn is_request(message: &Sync) -> bool {
    matches!(
        message,
        Sync::AskCertificate
            | Sync::AskPage { .. }
            | Sync::AskEntries { .. }
            | Sync::AskManifest
            | Sync::AskState { .. }
    )
}

/// Answers a lagging peer's request.
pub(super) fn serve<P: Protocol>(
    to: ReplicaId,
    request: &Sync,
    syncer: &Syncer,
    snapshots: &Snapshots,
    log: &Log,
    out: &mut Effects<P>,
) {
    let answer = match *request {
        Sync::AskCertificate => log.certifier().stable().cloned().map(Sync::Certificate),
        Sync::AskPage { from, size } | Sync::AskEntries { from, size } => {
            if from.0 < size && size <= log.frontier().size() && !syncer.replaces_state() {
                let entries = matches!(request, Sync::AskEntries { .. });
                out.push(Effect::SendPage { to, question: Question { from, size, entries } });
            }
            None
        }
        Sync::AskManifest => Some(snapshots.newest().map_or(Sync::NoSnapshot, |newest| {
            Sync::Manifest(Manifest { certificate: newest.certificate.clone() })
        })),
        Sync::AskState { slot, map, from } => snapshots
            .at(slot)
            .and_then(|snapshot| snapshot.map(map).page(from, PAGE_BYTES_MAX))
            .map(|page| Sync::State { slot, map, from, page: Box::new(page) }),
        _ => None,
    };
    if let Some(answer) = answer {
        out.push(Effect::Send { to: To::One(to), message: Message::Sync(answer) });
    }
}

/// Takes a peer's answer.
pub(super) fn receive<P: Protocol>(
    from: ReplicaId,
    answer: Sync,
    syncer: &mut Syncer,
    config: &Config,
    log: &Log,
    out: &mut Effects<P>,
) -> TransferAction {
    let step = match answer {
        Sync::Certificate(certificate) => return TransferAction::Adopt(certificate),
        Sync::Page(page) if page.items.len() <= PAGE_ITEMS_MAX => syncer.page(from, page),
        Sync::Entries(it) if it.page.items.len() <= PAGE_ITEMS_MAX => syncer.entries(from, it),
        Sync::Manifest(it) => syncer.manifest(from, it, log.verifier(), log.frontier()),
        Sync::NoSnapshot => syncer.no_snapshot(from),
        Sync::State { slot, map, from: cursor, page } => {
            syncer.state(from, Piece { slot, map, from: cursor, page: *page })
        }
        _ => Step::Idle,
    };
    match step {
        Step::Idle => TransferAction::Wait,
        Step::Ask => TransferAction::Continue,
        Step::Repeat(slots) => TransferAction::Execute(slots),
        Step::Store(slots) => check_exchanges(from, &slots, syncer, config, log, out),
        Step::StoreEntries(items, opened) => {
            syncer.stored(opened.map_or(Stored::Entries, Stored::Opened));
            TransferAction::Store { items, seal: opened.map(|it| it.signatures) }
        }
        Step::Install(snapshot) => TransferAction::Install(snapshot),
        Step::Invalid { peer, charge } => {
            out.push(Effect::accuse_unproven(peer, charge));
            TransferAction::Continue
        }
        Step::OwnLogWrong => TransferAction::Halt(
            "own log corrupt: the certified log holds other entries".to_owned(),
        ),
    }
}

/// Checks that the exchanges and signatures of proven slots are the executed ones. This replica
/// will not execute them now, but may serve them to others and execute them after a restart.
fn check_exchanges<P: Protocol>(
    peer: ReplicaId,
    slots: &[Vec<LogItem>],
    syncer: &mut Syncer,
    config: &Config,
    log: &Log,
    out: &mut Effects<P>,
) -> TransferAction {
    let Some(execution) = log.execution() else { return TransferAction::Continue };
    let rules = Rules::from(config);
    let mut opened = syncer.opened();
    for slot in slots {
        let before = opened.map_or(execution.signatures(), |opened| opened.signatures);
        let is_valid = slot.iter().all(|item| rules.exchange_holds(item));
        opened = if is_valid { signatures::open(slot, before) } else { None };
        if opened.is_none() {
            out.push(Effect::accuse_unproven(peer, "wrong-page"));
            syncer.rewind(log.frontier());
            return TransferAction::Continue;
        }
    }
    let items = slots.concat();
    let Some(opened) = opened.filter(|_| !items.is_empty()) else {
        return TransferAction::Continue;
    };
    syncer.stored(Stored::Opened(opened));
    TransferAction::Store { items, seal: None }
}

//! State transfer from replicas that no longer keep all exchanges.

use super::{
    transfer::{certified, frontier, path},
    *,
};
use crate::{
    message::{Entries, Manifest, Sync},
    pipeline::signatures::{Opened, Signatures, open},
    recovery::{
        entries::{EntriesRequest, answer, executable, lacks_exchange},
        sync::{Step, Stored, Syncer, by_slot},
    },
};
use quorate_types::{Index, StableCertificate};

/// The signatures up to the end of each slot, by size.
fn seals(log: &[LogItem]) -> Vec<(u64, Signatures)> {
    let mut size = 1;
    let mut signatures = Signatures::NONE;
    let mut seals = Vec::new();
    for slot in by_slot(log[1..].to_vec()) {
        size += slot.len() as u64;
        signatures = open(&slot, signatures).unwrap().signatures;
        seals.push((size, signatures));
    }
    seals
}

/// A log that keeps exchanges from `below` on.
fn pruned(log: &[LogItem], below: usize) -> Vec<LogItem> {
    let mut log = log.to_vec();
    for (index, item) in log.iter_mut().enumerate().take(below) {
        item.exchange = None;
        item.opening = if index + 1 == below { item.opening } else { None };
    }
    log
}

/// A log of signed and unsigned requests.
fn log() -> (Vec<LogItem>, Arc<StableCertificate>) {
    let mut execution = execution();
    let (mut recorder, genesis) = recorder(&execution);
    let mut log = vec![genesis];
    let mut last = None;
    for n in 0..8 {
        let created = GENESIS.0 / 1000 + 1;
        let second = if n % 2 == 0 { signed(2 * n + 1, created) } else { put(2 * n + 1, "b", "2") };
        let requests = [put(2 * n, "a", "1"), second];
        let recorded = recorder.record(slot(&mut execution, 1000 + u64::from(n), &requests));
        log.extend(recorded.items.iter().cloned());
        last = Some(certified(&recorded));
    }
    (log, last.unwrap())
}

/// Answers requests from the log of a peer with these seals.
fn serve(log: &[LogItem], seals: &[(u64, Signatures)], question: &Sync) -> Option<Sync> {
    let (from, size, entries) = match *question {
        Sync::AskPage { from, size } => (from, size, false),
        Sync::AskEntries { from, size } => (from, size, true),
        _ => return None,
    };
    let item = |index: Index| log.get(usize::try_from(index.0).unwrap()).cloned();
    let path = |index: Index, size| Some(path(log, index.0, size));
    let seal = |position| seals.iter().copied().find(|(size, _)| *size > position);
    answer(
        EntriesRequest {
            from,
            size,
            entries,
            limit: crate::sync::PageLimit {
                items: crate::sync::PAGE_ITEMS_MAX,
                bytes: crate::sync::PAGE_BYTES_MAX,
            },
        },
        item,
        path,
        seal,
    )
}

/// A transfer that stores the log, with the items that it has stored.
struct Fetching {
    syncer: Syncer,
    stored: Vec<LogItem>,
}

impl Fetching {
    fn new(log: &[LogItem], certificate: &Arc<StableCertificate>) -> Self {
        let mut syncer = Syncer::new(ReplicaId(0), committee(), 4);
        let own = frontier(&log[..1]);
        assert!(syncer.begin(certificate.clone(), &own));
        let (peer, _) = syncer.next_request().unwrap();
        syncer.manifest(peer, Manifest { certificate: certificate.clone() }, &verifier(), &own);
        Self { syncer, stored: log[..1].to_vec() }
    }

    /// Has a peer answer one request. Returns `false` once the transfer needs no more of the log.
    fn step(&mut self, log: &[LogItem], seals: &[(u64, Signatures)]) -> bool {
        let (peer, question) = self.syncer.next_request().unwrap();
        let step = match serve(log, seals, &question) {
            None => return false,
            Some(Sync::Page(page)) => self.syncer.page(peer, page),
            Some(Sync::Entries(entries)) => self.syncer.entries(peer, entries),
            Some(other) => panic!("{other:?}"),
        };
        match step {
            Step::Store(slots) => {
                let before = self.syncer.opened().map_or(Signatures::NONE, |it| it.signatures);
                let opened = slots.iter().fold(None, |known: Option<Opened>, slot| {
                    Some(open(slot, known.map_or(before, |known| known.signatures)).unwrap())
                });
                self.stored.extend(slots.concat());
                self.syncer.stored(Stored::Opened(opened.unwrap()));
            }
            Step::StoreEntries(items, _) => self.stored.extend(items),
            Step::Ask => {}
            other => panic!("{other:?}"),
        }
        true
    }
}

#[test]
fn fetching_a_pruned_log_yields_all_entries_and_the_kept_exchanges() {
    let (log, certificate) = log();
    let seals = seals(&log);
    for (below, _) in &seals[..7] {
        let below = usize::try_from(*below).unwrap();
        let held = pruned(&log, below);
        let mut fetching = Fetching::new(&log, &certificate);
        while fetching.step(&held, &seals[below / 2 - 1..]) {}
        assert_eq!(fetching.stored, held, "{below}");
        let (_, question) = fetching.syncer.next_request().unwrap();
        assert!(matches!(question, Sync::AskState { .. }), "{below}: {question:?}");
    }
}

/// The next peer has exchanges that the first had pruned, but the transfer can use them only after
/// a seal.
#[test]
fn a_peer_that_pruned_less_continues_with_exchanges_after_its_next_seal() {
    let (log, certificate) = log();
    let seals = seals(&log);
    let mut fetching = Fetching::new(&log, &certificate);
    // Only a part of the first peer's answer arrives, without its seal.
    let (peer, question) = fetching.syncer.next_request().unwrap();
    let Some(Sync::Entries(mut entries)) = serve(&pruned(&log, 13), &seals[5..], &question) else {
        panic!("exchanges were pruned");
    };
    entries.page.items.truncate(6);
    entries.page.path = path(&log, 6, log.len() as u64);
    entries.signatures = None;
    let Step::StoreEntries(items, None) = fetching.syncer.entries(peer, entries) else { panic!() };
    assert_eq!(items.len(), 4, "the last slot may be incomplete");
    fetching.stored.extend(items);
    fetching.syncer.retry();
    let (_, question) = fetching.syncer.next_request().unwrap();
    assert_eq!(question, Sync::AskEntries { from: Index(5), size: log.len() as u64 });
    while fetching.step(&pruned(&log, 3), &seals[3..]) {}
    assert_eq!(fetching.stored, pruned(&log, 9));
}

#[test]
fn a_false_seal_and_a_target_without_a_seal_are_refused() {
    let (log, certificate) = log();
    let seals = seals(&log);
    let held = pruned(&log, 9);
    let mut fetching = Fetching::new(&log, &certificate);
    let (peer, question) = fetching.syncer.next_request().unwrap();
    let Some(Sync::Entries(entries)) = serve(&held, &seals[3..], &question) else { panic!() };
    assert!(entries.signatures.is_some());
    let signatures = Some(Signatures::from_digest(digest(1)));
    let forged = Entries { signatures, ..entries };
    assert!(matches!(fetching.syncer.entries(peer, forged), Step::Invalid { .. }));

    let (_, question) = fetching.syncer.next_request().unwrap();
    let Some(Sync::Entries(entries)) = serve(&held, &[], &question) else { panic!() };
    assert_eq!(entries.page.items.len(), log.len() - 1);
    let (peer, _) = fetching.syncer.next_request().unwrap();
    assert!(matches!(fetching.syncer.entries(peer, entries), Step::Ask));
    assert_ne!(
        fetching.syncer.next_request().unwrap().0,
        peer,
        "the replica asks another peer for the seal"
    );
}

/// A replica that lags a little executes the log, and entries are not enough for that.
#[test]
fn a_replica_that_needs_pruned_exchanges_takes_a_snapshot() {
    let (log, certificate) = log();
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 100);
    assert!(syncer.begin(certificate, &frontier(&log[..3])));
    let (peer, question) = syncer.next_request().unwrap();
    let Some(Sync::Entries(entries)) = serve(&pruned(&log, 9), &[], &question) else { panic!() };
    assert!(matches!(syncer.entries(peer, entries), Step::Ask));
    assert_eq!(syncer.next_request(), Some((peer, Sync::AskManifest)));
}

#[test]
fn a_restart_executes_what_comes_before_the_first_slot_without_exchanges() {
    let (log, _) = log();
    assert_eq!(executable(&log[1..]), 16);
    assert_eq!(executable(&pruned(&log, 9)[1..]), 0);
    let mut hole = log.clone();
    hole[8].exchange = None;
    assert!(lacks_exchange(&hole[8]) && !lacks_exchange(&hole[0]));
    assert_eq!(executable(&hole[1..]), 6, "only complete slots count");
}

use super::*;
use quorate_ledger::Seal;
use quorate_proof::{Entry, EntryKind, sha256, state_digest};
use quorate_replica::{Signatures, signatures::record_of};
use quorate_types::{
    Chain, ClientSignature, Digest, Epoch, Exchange, Head, PublicKey, ReplicaId, Request, Response,
    Salt, Signature, UnixMillis,
};
use std::sync::Arc;

const DIGEST: Digest = Digest([1; 32]);

/// A log of signed requests, marks, rejoins and ends of epochs, which a seed has drawn.
#[derive(Clone)]
struct DrawnLog {
    items: Vec<LogItem>,
    seals: Vec<Seal>,
}

fn signed_exchange(index: Index, signatures: &mut Signatures) -> Exchange {
    let (key, params) = (PublicKey([7; 32]), format!("params {index}"));
    let signature = ClientSignature { key, params, signature: Signature([9; 64]) };
    signatures.add(index, &signature);
    let request = Request {
        method: "PUT".to_owned(),
        path: "/".to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: Default::default(),
        salt: Salt([0; 16]),
        signature: Some(signature),
    };
    Exchange { request: Arc::new(request), response: Response::new(204) }
}

impl DrawnLog {
    fn new(seed: u8) -> Self {
        use EntryKind::{Exchange as Answer, Mark, Policy, Rejoin};
        let genesis = Entry {
            index: Index(0),
            epoch: Epoch(0),
            time: UnixMillis(0),
            state: DIGEST,
            kind: Policy(DIGEST),
        };
        let mut items = vec![LogItem { entry: genesis.text(), exchange: None, opening: None }];
        let (mut signatures, mut seals) = (Signatures::NONE, Vec::new());
        // Each log has a seal, and ends with a mark and a request.
        for (slot, draw) in (1..).zip(sha256(&[seed]).0.into_iter().chain([0, 255, 252])) {
            let kinds: &[_] = match draw % 6 {
                0 => &[Answer(DIGEST)],
                1 => &[Rejoin(ReplicaId(1)), Answer(DIGEST), Answer(DIGEST)],
                2 => &[Answer(DIGEST), Policy(DIGEST)],
                _ => &[Mark],
            };
            let opening =
                Opening { slot: Slot(slot), service: DIGEST, table: DIGEST, engine: DIGEST };
            for (position, kind) in (1..).zip(kinds.iter().copied()) {
                let index = Index(items.len() as u64);
                let exchange =
                    matches!(kind, Answer(_)).then(|| signed_exchange(index, &mut signatures));
                let mut entry = Entry { index, time: UnixMillis(slot), kind, ..genesis };
                entry.state = state_digest(&record_of(&entry, &opening, signatures));
                let opening = (position == kinds.len()).then_some(opening);
                items.push(LogItem { entry: entry.text(), exchange, opening });
            }
            if draw < 80 {
                seals.push(Seal { size: items.len() as u64, signatures: signatures.digest() });
            }
        }
        Self { items, seals }
    }

    /// Prunes the log, copies it into a backup and out of it, and returns the result's items.
    fn round_trip(&self, pruned: u64) -> Result<Vec<LogItem>, BackupError> {
        let (home, owner) = (
            tempfile::tempdir().unwrap(),
            Owner { chain: Chain::of(&DIGEST), replica: ReplicaId(0) },
        );
        let disk = |name| FileDisk::open(home.path().join(name)).unwrap();
        let mut log = Log::open(disk("source"), owner)?.log;
        log.append(&self.items)?;
        for seal in &self.seals {
            log.put_seal(*seal)?;
        }
        log.sync()?;
        log.prune_point().prune(pruned)?;
        let (mut reader, head) = (log.reader(), Head { size: log.size(), root: DIGEST });
        for name in ["backup", "restored"] {
            copy_log(&reader, &head, &Folders { log: disk(name), snapshots: disk(name), owner })?;
            reader = Log::open(disk(name), owner)?.log.reader();
        }
        reader.verify()?;
        Ok(reader.items(Index(reader.pruned_below()))?.collect::<Result<_, _>>()?)
    }
}

#[test]
fn any_log_is_copied_from_where_it_was_pruned_or_fetched_without_requests() {
    for seed in 0..24 {
        let mut log = DrawnLog::new(seed);
        let end = log.seals[usize::from(seed) % log.seals.len()].size as usize;
        assert_eq!(log.round_trip(end as u64).unwrap(), log.items[end..], "{seed}");
        for index in (end / 2).max(1)..end {
            log.items[index].exchange = None;
            if log.seals.iter().all(|seal| seal.size != index as u64 + 1) {
                log.items[index].opening = None;
            }
        }
        let copied = log.round_trip(0).unwrap();
        assert!(copied.ends_with(&log.items[end..]), "{seed}");
        assert!(!copied.iter().any(quorate_replica::entries::is_stripped), "{seed}");
    }
}

#[test]
fn a_change_above_the_pruned_part_is_refused() {
    let changes: [fn(&mut LogItem, &mut LogItem); 5] = [
        |_, last| Arc::make_mut(&mut last.exchange.as_mut().unwrap().request).signature = None,
        |_, last| last.opening = None,
        |_, last| last.opening.as_mut().unwrap().table = Digest([2; 32]),
        |mark, _| mark.opening = None,
        |mark, last| {
            mark.exchange.clone_from(&last.exchange);
            Arc::make_mut(&mut mark.exchange.as_mut().unwrap().request).signature = None;
        },
    ];
    for (seed, change) in (0..).zip(changes) {
        let mut log = DrawnLog::new(seed);
        let [.., mark, last] = &mut log.items[..] else { panic!() };
        change(mark, last);
        for pruned in [0, log.seals[0].size] {
            assert_eq!(log.round_trip(pruned).unwrap_err().code(), "backup-not-certified");
        }
    }
}

#[test]
fn a_folder_with_only_lost_and_found_counts_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("data");
    assert!(check_empty(&folder).is_ok(), "it need not exist");
    fs::create_dir_all(folder.join(LOST_AND_FOUND)).unwrap();
    assert!(check_empty(&folder).is_ok());
    fs::create_dir(folder.join("wal")).unwrap();
    assert_eq!(check_empty(&folder).unwrap_err().code(), "restore-exists");
    let file = dir.path().join("file");
    fs::write(&file, b"").unwrap();
    assert_eq!(check_empty(&file).unwrap_err().code(), "disk-failed");
}

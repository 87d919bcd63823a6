//! Oracles that write files, damage them and open them again. A read must return what was written,
//! or fail.

use quorate_ledger::{Disk as _, Log, MemoryDisk, Owner, Snapshots, Wal};
use quorate_types::{Chain, Exchange, Index, LogItem, ReplicaId, Request, Response, Salt, Slot};
use std::sync::Arc;

fn owner() -> Owner {
    let chain = Chain::parse("5f2c9a17d0e84b63").expect("sixteen digits");
    Owner { chain, replica: ReplicaId(2) }
}

/// Damages the files. If the first byte is odd, the rest replaces one file, and this returns true.
/// If it is even, edits of five bytes follow: file, offset (two bytes), kind and value.
fn damage(disk: &MemoryDisk, bytes: &[u8]) -> bool {
    let Some((&kind, rest)) = bytes.split_first() else { return false };
    let files: Vec<String> = disk.list().expect("no faults").into_iter().map(|f| f.0).collect();
    if kind & 1 == 1 {
        let file = &files[usize::from(kind >> 1) % files.len()];
        disk.set_file(file, rest);
        return true;
    }
    for edit in rest.chunks_exact(5) {
        let &[file, high, low, kind, value] = edit else { continue };
        let file = &files[usize::from(file) % files.len()];
        let mut data = disk.bytes(file).expect("listed");
        let offset = usize::from(u16::from_be_bytes([high, low])) % (data.len() + 1);
        match kind % 4 {
            0 => data.truncate(offset),
            1 => data.insert(offset, value),
            _ if offset == data.len() => data.push(value),
            2 => data[offset] = value,
            _ => drop(data.remove(offset)),
        }
        disk.set_file(file, data);
    }
    false
}

fn records() -> Vec<(Option<Slot>, Vec<u8>)> {
    (0..12_u8)
        .map(|n| ((n % 3 != 0).then(|| Slot(n.into())), vec![n; usize::from(n) * 9]))
        .collect()
}

/// Checks that a damaged write-ahead log yields a prefix of its records or fails to open, and that
/// opening it again yields the same records.
///
/// # Panics
/// If the check fails.
pub fn wal(bytes: &[u8]) {
    let disk = MemoryDisk::new();
    let mut log = Wal::create(disk.clone(), owner()).expect("a new disk");
    for (n, (slot, payload)) in records().iter().enumerate() {
        log.append(*slot, payload).expect("the disk has space");
        if n % 4 == 3 {
            log.sync().expect("no faults");
        }
    }
    drop(log);
    let forged = damage(&disk, bytes);
    let Ok(recovered) = Wal::open(disk.clone(), owner()) else { return };
    let found: Vec<_> = recovered.records.into_iter().map(|r| (r.slot, r.bytes)).collect();
    drop(recovered.wal);
    if !forged {
        let written = records();
        assert_eq!(found, written[..found.len()], "the records differ from the written ones");
    }
    let again = Wal::open(disk, owner()).expect("a recovered log opens again");
    let again: Vec<_> = again.records.into_iter().map(|r| (r.slot, r.bytes)).collect();
    assert_eq!(found, again);
}

fn items() -> Vec<LogItem> {
    let item = |n: u8| {
        let request = Request {
            method: "PUT".into(),
            path: format!("/kv/{n}"),
            query: "?".into(),
            fields: Vec::new(),
            body: vec![n; usize::from(n)].into(),
            salt: Salt([n; 16]),
            signature: None,
        };
        let exchange = Exchange { request: Arc::new(request), response: Response::new(204) };
        let exchange = (n % 3 != 0).then_some(exchange);
        LogItem { entry: format!("quorate-mark/1\nindex {n}\n"), exchange, opening: None }
    };
    (0..10).map(item).collect()
}

/// Checks that reading an item of a damaged log returns the appended item, nothing, or an error.
///
/// # Panics
/// If the check fails.
pub fn log(bytes: &[u8]) {
    let disk = MemoryDisk::new();
    let mut log = Log::open(disk.clone(), owner()).expect("a new disk").log;
    for (n, item) in items().iter().enumerate() {
        log.append(std::slice::from_ref(item)).expect("the disk has space");
        if n == 6 {
            log.sync().expect("no faults");
        }
    }
    drop(log);
    let forged = damage(&disk, bytes);
    let Ok(opened) = Log::open(disk, owner()) else { return };
    let reader = opened.log.reader();
    for (n, item) in items().into_iter().enumerate() {
        if let Ok(Some(found)) = reader.item(Index(n as u64))
            && !forged
        {
            assert_eq!(found, item, "item {n} differs from the appended one");
        }
    }
    let _ = reader.verify();
    let _ = reader.root(opened.log.size());
}

/// Checks that a damaged snapshot is ignored, or that each chunk is intact or returns an error.
///
/// # Panics
/// If the check fails.
pub fn snapshot(bytes: &[u8]) {
    let disk = MemoryDisk::new();
    let mut snapshots = Snapshots::new(disk.clone(), owner());
    let chunk = |n: usize| vec![u8::try_from(n).unwrap_or(0); n * 17];
    snapshots.save(Slot(3), b"older", (0..2).map(chunk)).expect("the disk has space");
    snapshots.save(Slot(9), b"manifest", (0..5).map(chunk)).expect("the disk has space");
    let forged = damage(&disk, bytes);
    let Ok(loaded) = Snapshots::new(disk, owner()).newest() else { return };
    let Some(found) = loaded.snapshot else { return };
    for n in 0..found.chunks() {
        if let Ok(Some(data)) = found.chunk(n)
            && !forged
        {
            assert_eq!(data, chunk(n), "chunk {n} differs from the saved one");
        }
    }
    if !forged {
        let expected: &[u8] = if found.slot() == Slot(9) { b"manifest" } else { b"older" };
        assert_eq!(found.manifest(), expected);
    }
}

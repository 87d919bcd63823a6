//! Tests of the audit log and its files, without a database.

use super::*;
use proptest::prelude::*;
use serde_json::json;
use std::{
    fs::{self, OpenOptions},
    path::PathBuf,
};

fn append_lines(path: &Path, lines: &[Value]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let (log, _) = AuditLog::open(path.parent().unwrap()).unwrap();
        assert!(AuditLog::open(path.parent().unwrap()).is_err(), "two gates share a log");
        for line in lines {
            log.write(line.clone());
        }
        log.sync().await.unwrap();
    });
}

#[test]
fn a_log_continues_after_a_crash_and_lists_commits_without_an_outcome() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(AUDIT_LOG);
    let line = |event| json!({"do": event, "session": "s", "transaction": 3, "xid": "77"});
    append_lines(&path, &[line("operation"), line("changes")]);
    let mut file = OpenOptions::new().append(true).open(&path).unwrap();
    file.write_all(b"{\"do\":\"com\xc3").unwrap();
    let summary = AuditSummary::read(&path).unwrap();
    assert_eq!(summary.memory.unsettled[&("s".to_owned(), 3)].number, "77");
    append_lines(&path, &[line("committed")]);
    let summary = AuditSummary::read(&path).unwrap();
    assert_eq!((summary.lines, summary.committed, summary.memory.unsettled.len()), (3, 1, 0));
}

#[test]
fn a_log_loses_no_line_while_the_disk_is_full() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(AUDIT_LOG);
    let (log, _) = AuditLog::open(folder.path()).unwrap();
    let full = Arc::new(OpenOptions::new().write(true).open("/dev/full").unwrap());
    let file = std::mem::replace(&mut locked(&log.writer).file, full);
    log.write(json!({"do": "operation"}));
    log.write(json!({"do": "committed"}));
    assert!(log.check().unwrap_err().contains("No space left"));
    // The disk accepts a part of a line, and later the rest.
    let mut part = [0; 7];
    drain_into(&mut part[..], &mut locked(&log.writer).unwritten).unwrap_err();
    (&*file).write_all(&part).unwrap();
    locked(&log.writer).file = file;
    log.check().unwrap();
    let summary = AuditSummary::read(&path).unwrap();
    assert_eq!((summary.lines, summary.operations, summary.committed), (2, 1, 1));
}

#[tokio::test]
async fn nothing_commits_once_the_log_is_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let (log, _) = AuditLog::open(folder.path()).unwrap();
    log.sync().await.unwrap();
    folder.close().unwrap();
    assert!(log.sync().await.unwrap_err().contains("it was deleted"));
}

#[test]
fn a_changed_or_removed_line_is_detected() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(AUDIT_LOG);
    let lines: Vec<_> = (0..3).map(|n| json!({"do": "operation", "price": n})).collect();
    append_lines(&path, &lines);
    let text = fs::read_to_string(&path).unwrap();
    for changed in [
        text.replace("\"price\":1", "\"price\":9"),
        text[text.find('\n').unwrap() + 1..].to_owned(),
    ] {
        fs::write(&path, changed).unwrap();
        assert!(matches!(AuditSummary::read(&path), Err(AuditLogError::Changed { .. })));
    }
}

/// A request's name under the key with this number.
fn keyed(key: u8, attempt: u8) -> String {
    format!("800000000000{key:016x}{attempt:04x}")
}

fn event(event: &str, key: u8) -> Value {
    json!({"do": event, "session": keyed(key, 0), "transaction": 0, "xid": "7", "wal": key})
}

/// Opens a log that begins a new file after each line.
fn tiny(folder: &Path) -> (AuditLog, LogMemory) {
    AuditLog::with_file_bytes(folder, 1).unwrap()
}

/// Writes two commits, and returns the log's three files.
fn three_files(folder: &Path) -> [PathBuf; 3] {
    let (log, _) = tiny(folder);
    (0..2).for_each(|key| log.write(event("committed", key)));
    ["audit.log.1", "audit.log.2", AUDIT_LOG].map(|name| folder.join(name))
}

/// Whether each key has had an effect, each unsettled commit, and the recent requests.
fn contents(memory: &LogMemory) -> (Vec<bool>, String, Vec<String>) {
    let effects = (0..6).map(|key| memory.keys.had_effect_before(&keyed(key, 1))).collect();
    let mut recent = Vec::from_iter(memory.recent.keys().cloned());
    recent.sort();
    (effects, format!("{:?}", memory.unsettled), recent)
}

proptest! {
    #![proptest_config(crate::proptest_config(20))]

    #[test]
    fn the_newest_file_alone_gives_a_start_what_a_whole_log_would(
        events in prop::collection::vec((0..6_usize, 0..6_u8), 0..40),
        file_bytes in 200..2_000_u64,
    ) {
        let (whole, split) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let open = || AuditLog::with_file_bytes(split.path(), file_bytes).unwrap();
        let (reference, mut log) = (AuditLog::open(whole.path()).unwrap().0, open().0);
        for (kind, key) in events {
            match ["operation", "changes", "committed", "unknown", "aborted"].get(kind) {
                Some(name) => [&reference, &log].map(|log| log.write(event(name, key))),
                None => {
                    drop(log);
                    log = open().0;
                    continue;
                }
            };
        }
        let older = (1..locked(&log.writer).number).map(|number| format!("audit.log.{number}"));
        let names = older.chain([AUDIT_LOG.into()]);
        let files = Vec::from_iter(names.map(|name| split.path().join(name)));
        drop(log);
        let expected = AuditSummary::read(&whole.path().join(AUDIT_LOG)).unwrap();
        let checked = AuditSummary::check(&files, &[]).unwrap();
        prop_assert_eq!(checked.lines + 1, expected.lines + files.len() as u64);
        prop_assert_eq!((checked.committed, checked.continues), (expected.committed, None));
        files.iter().rev().skip(1).for_each(|older| fs::remove_file(older).unwrap());
        prop_assert_eq!(contents(&open().1), contents(&expected.memory));
    }
}

#[test]
fn a_key_whose_commit_is_still_running_does_not_enter_the_next_file() {
    let folder = tempfile::tempdir().unwrap();
    let (log, memory) = tiny(folder.path());
    memory.keys.claim(&keyed(0, 0)).unwrap();
    log.write(event("changes", 0));
    drop(log);
    let (_, memory) = tiny(folder.path());
    assert!(!memory.keys.is_taken(&keyed(0, 1)) && memory.unsettled.len() == 1);
}

#[test]
fn a_check_refuses_a_missing_emptied_or_misplaced_file_and_names_where_it_began() {
    let folder = tempfile::tempdir().unwrap();
    let ([first, second, third], empty) = (three_files(folder.path()), folder.path().join("empty"));
    fs::write(&empty, "").unwrap();
    for files in [[&first, &third], [&second, &first], [&first, &first], [&second, &empty]] {
        let checked = AuditSummary::check(&files, &[]);
        assert!(matches!(checked, Err(AuditLogError::NotContinued(..))), "{files:?}");
    }
    let later = AuditSummary::check(&[&second, &third], &[]).unwrap().continues.unwrap();
    assert_eq!((later.file, later.previous), (2, AuditSummary::read(&first).unwrap().head));
    for file in [first, second, third] {
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    }
}

#[test]
fn only_the_last_file_may_end_within_a_line() {
    let folder = tempfile::tempdir().unwrap();
    let files = three_files(folder.path());
    for (file, is_intact) in [(&files[2], true), (&files[0], false)] {
        OpenOptions::new().append(true).open(file).unwrap().write_all(b"{}").unwrap();
        assert_eq!(AuditSummary::check(&files, &[]).is_ok(), is_intact);
    }
}

#[test]
fn a_crash_at_any_step_of_a_switch_loses_no_key_and_no_line() {
    for (has_number, cut) in [(false, 9), (false, 0), (true, 0)] {
        let folder = tempfile::tempdir().unwrap();
        let files = three_files(folder.path());
        let next = fs::read(&files[2]).unwrap();
        fs::write(folder.path().join("audit.next"), &next[..next.len() - cut]).unwrap();
        fs::remove_file(&files[2]).unwrap();
        if !has_number {
            fs::rename(&files[1], &files[2]).unwrap();
        }
        assert_eq!(contents(&tiny(folder.path()).1).0[..3], [true, true, false]);
        assert_eq!(AuditSummary::check(&files, &[]).unwrap().committed, 2);
    }
}

#[tokio::test]
async fn a_gate_does_not_start_without_the_newest_file_until_it_is_declared_lost() {
    let folder = tempfile::tempdir().unwrap();
    let (log, _) = AuditLog::open(folder.path()).unwrap();
    log.write(event("committed", 0));
    log.sync().await.unwrap();
    drop(log);
    let refusal = || AuditLog::open(folder.path()).unwrap_err().to_string();
    fs::remove_file(folder.path().join(AUDIT_LOG)).unwrap();
    assert!(refusal().contains("a retry could take effect twice"));
    for rest in ["", "{\"do\":\"contin"] {
        fs::write(folder.path().join(AUDIT_LOG), rest).unwrap();
        assert!(refusal().contains("if it is lost, remove audit.used"));
        assert_eq!(fs::read_to_string(folder.path().join(AUDIT_LOG)).unwrap(), rest);
    }
    fs::remove_file(folder.path().join("audit.used")).unwrap();
    AuditLog::open(folder.path()).unwrap();
}

#[test]
fn a_switch_overwrites_no_file_and_survives_a_moved_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    fs::write(path("audit.log.1"), "restored").unwrap();
    let (log, _) = tiny(folder.path());
    log.write(event("committed", 0));
    fs::rename(path(AUDIT_LOG), path("moved")).unwrap();
    log.write(event("committed", 1));
    let files = ["audit.log.2", "moved", AUDIT_LOG].map(path);
    assert_eq!(AuditSummary::check(&files, &[]).unwrap().committed, 2);
    fs::rename(path(AUDIT_LOG), path("moved again")).unwrap();
    fs::write(path(AUDIT_LOG), "other").unwrap();
    log.write(event("committed", 2));
    assert!(log.check().unwrap_err().contains("another file has taken its place"));
    assert_eq!(["audit.log.1", AUDIT_LOG].map(|name| fs::read(path(name)).unwrap().len()), [8, 5]);
}

#[tokio::test]
async fn the_file_grows_while_no_next_one_can_be_written() {
    let folder = tempfile::tempdir().unwrap();
    let ((log, _), next) = (tiny(folder.path()), folder.path().join("audit.next"));
    fs::create_dir(&next).unwrap();
    log.write(event("committed", 0));
    log.sync().await.unwrap();
    fs::remove_dir(&next).unwrap();
    log.write(event("committed", 1));
    assert_eq!(AuditSummary::read(&folder.path().join("audit.log.1")).unwrap().committed, 2);
}

#[tokio::test]
async fn a_file_that_is_moved_or_truncated_under_a_running_gate_loses_no_key_and_no_line() {
    for truncates in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let [newest, copy, rest] =
            [AUDIT_LOG, "copy", "audit.log.1"].map(|name| folder.path().join(name));
        let (log, _) = AuditLog::open(folder.path()).unwrap();
        log.write(event("committed", 0));
        if truncates {
            fs::copy(&newest, &copy).unwrap();
        } else {
            fs::rename(&newest, &copy).unwrap();
        }
        fs::write(&newest, "").unwrap();
        log.write(event("committed", 1));
        log.sync().await.unwrap();
        drop(log);
        assert_eq!(contents(&AuditLog::open(folder.path()).unwrap().1).0[..2], [true, true]);
        let joined = [fs::read(&copy).unwrap(), fs::read(&rest).unwrap_or_default()].concat();
        fs::write(&copy, joined).unwrap();
        assert_eq!(AuditSummary::check(&[copy, newest], &[]).unwrap().committed, 2);
    }
}

#[test]
fn a_compressed_file_is_not_called_changed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.log.1.gz");
    fs::write(&path, b"\x1f\x8b\x08").unwrap();
    assert!(AuditSummary::read(&path).unwrap_err().to_string().ends_with("unpack it first"));
}

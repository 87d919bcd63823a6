//! A replica may prune its log while that is audited.

use super::*;
use crate::audit_report::AuditReport;
use quorate_audit::{
    Listener, audit,
    finding::{AuditError, AuditResult},
    folder::DataFolder,
    source::LogSource,
    walk::Replayer,
};
use quorate_types::{Digest, Index};
use std::path::Path;

const POLICY: &str = "cluster/policy.txt";

/// Opens a folder with 907 entries, lets `change` alter its log, and only then audits it.
async fn audit_after(change: impl FnOnce(&Path, Log<FileDisk>)) -> AuditResult<String> {
    let home = Unpacked::new("stored/format-2/cluster.tar.xz");
    let dir = home.path("cluster/r0/data");
    let policies = home.policies(POLICY);
    let folder = DataFolder::open(dir.clone(), policies.first()).unwrap();
    let log = Log::open(
        FileDisk::open(dir.join("log")).unwrap(),
        Owner { chain: policies.first().origin().chain, replica: ReplicaId(0) },
    );
    change(&dir.join("log"), log.unwrap().log);
    let mut source = LogSource::Folder(Box::new(folder));
    let listener = Listener::new(|_event| {});
    let services = Default::default();
    let replayer = Replayer::Service(None);
    let scope = Default::default();
    let report = audit(&policies, &mut source, scope, &services, replayer, &listener);
    Ok(AuditReport::new(&policies, report.await?).text())
}

pub(super) fn prune_most(log: &mut Log<FileDisk>) -> u64 {
    let size = log.reader().certificate_covering(Index(800)).unwrap().unwrap().head.size;
    log.put_seal(quorate_ledger::Seal { size, signatures: Digest::ZERO }).unwrap();
    log.sync().unwrap();
    assert_eq!(log.prune_point().prune(size).unwrap(), size);
    let reclaimer = log.reclaimer();
    while reclaimer.free().unwrap() {}
    size
}

#[tokio::test]
async fn pruning_during_an_audit_is_no_damage() {
    let mut pruned = 0;
    let text = audit_after(|_, mut log| pruned = prune_most(&mut log)).await.unwrap();
    assert!(text.contains(&format!("before entry {pruned} were pruned")), "{text}");
}

#[tokio::test]
async fn a_damaged_certificate_that_pruning_has_kept_is_a_finding() {
    let damage = |dir: &Path, mut log| {
        prune_most(&mut log);
        let path = dir.join("log-certificates");
        let mut bytes = std::fs::read(&path).unwrap();
        let position = bytes.len() - 2_000;
        bytes[position] ^= 1;
        std::fs::write(path, bytes).unwrap();
    };
    let Err(AuditError::Finding(finding)) = audit_after(damage).await else { panic!() };
    assert_eq!(finding.code, "corrupt-log");
}

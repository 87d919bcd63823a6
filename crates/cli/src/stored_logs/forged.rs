//! Logs that are forged with more care than one edit takes.

use super::Unpacked;
use quorate_audit::exchanges::ExchangeCheck;
use quorate_config::Config;
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{Entry, signature_base, signature_params};
use quorate_types::{ClientSignature, Exchange, Request, Signature};
use std::{fs, sync::Arc};

fn sign(request: &mut Request, authority: &str) {
    let secret = SecretKey::from_seed(Role::Client, &[7; 32]);
    let (key, signature) = (secret.public(), Signature([0; 64]));
    let mut signed = ClientSignature { key, params: signature_params(1, &key), signature };
    signed.signature = secret.sign(signature_base(request, authority, &signed).unwrap().as_bytes());
    request.signature = Some(signed);
}

#[test]
fn a_chain_whose_entries_name_no_signer_shows_one_only_with_all_earlier_requests() {
    const POLICY: &str = "cluster/policy.txt";
    let home = Unpacked::new("stored/format-2/cluster.tar.xz");
    let mut log = home.read(POLICY, "cluster/r0/data");
    let is_keyed = |request: &Request| request.field("idempotency-key").is_some();
    let mut exchanges = log.items.iter().map(|item| item.exchange.as_ref());
    let keyed = exchanges.rposition(|exchange| exchange.is_some_and(|one| is_keyed(&one.request)));
    let (keyed, size) = (keyed.unwrap(), log.items.len() as u64);
    let line = format!("verify --policy ~/{POLICY} --archive ~/archive --entry {keyed}");
    let bounds = [0, log.certificates[0].head.size, size];
    home.write_archive(&log, &bounds).unwrap();
    assert_eq!(home.run(&line).unwrap().get("signer_unproven"), None);

    let request = Arc::make_mut(&mut log.items[keyed].exchange.as_mut().unwrap().request);
    sign(request, &home.policies(POLICY).first().origin().name);
    home.write_archive(&log, &bounds).unwrap();
    assert_eq!(home.run(&line).unwrap_err().code, "audit-exchange");

    let first = quorate_ledger::archive::ArchivePart { first: 0, end: bounds[1] };
    fs::remove_file(home.path(&format!("archive/{first}"))).unwrap();
    let shown = home.run(&line).unwrap();
    assert!(shown["request"]["signature"].is_null() && shown["signer_unproven"] == true, "{shown}");
}

#[test]
fn a_signature_that_its_signer_never_made_is_refused_without_any_state_root() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    let mut log = home.read("kv/policy.txt", "kv/backup");
    let (policies, entry) = (home.policies("kv/policy.txt"), Entry::parse(&log.items[1].entry));
    let (entry, exchange) = (entry.unwrap(), log.items[1].exchange.as_mut().unwrap());
    let count = |exchange: &Exchange| {
        let mut check = ExchangeCheck::new(&policies);
        let counts = check.check(&entry, Some(exchange)).and_then(|()| check.finish());
        counts.map(|counts| counts.signatures).map_err(|finding| finding.code)
    };
    assert_eq!(count(exchange), Ok(1));
    Arc::make_mut(&mut exchange.request).signature.as_mut().unwrap().signature = Signature([0; 64]);
    assert_eq!(count(exchange), Err("audit-signature".into()));

    home.write(&log, "kv/backup").unwrap();
    let failure = home.run("audit --policy ~/kv/policy.txt ~/kv/backup").unwrap_err();
    assert_eq!(failure.code, "audit-signature", "it precedes the wrong state root");
}

#[test]
fn the_state_roots_of_a_programs_log_are_checked_without_an_instance() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    let report = home.run("audit --policy ~/program/policy.txt ~/program/backup").unwrap();
    assert!(report["state_roots_checked"] == true && report["re_executed"] == false, "{report}");
    let as_program = home.run("audit --policy ~/kv/policy.txt --service program ~/kv/backup");
    assert_eq!(as_program.unwrap_err().code, "audit-state");
}

#[test]
fn an_archive_of_an_ended_epoch_passes_and_says_so() {
    for (name, replica) in [("epochs-0.5.0", "cluster/r0"), ("split-0.5.0", "cluster/r0")] {
        let home = Unpacked::new(&format!("stored/{name}/cluster.tar.xz"));
        let config = Config::load(&home.path(&format!("{replica}/quorate.toml"))).unwrap();
        fs::write(home.path("chain.txt"), config.policies().text()).unwrap();
        let log = home.read("chain.txt", &format!("{replica}/data"));
        let end = config.policies().proofs().next().unwrap().certificate.head.size;
        let last = log.certificates.last().unwrap().head.size;
        let early = log.certificates[0].head.size;
        for (bounds, ended) in
            [(&[0, early][..], true), (&[0, end], true), (&[0, end, last], false)]
        {
            home.write_archive(&log, bounds).unwrap();
            let group = config.policy().group().map(|group| format!(" --group {group}"));
            let options = format!("--policy ~/chain.txt{}", group.unwrap_or_default());
            let verdict = home.run(&format!("verify {options} --archive ~/archive")).unwrap();
            assert_eq!(verdict["ended"], ended, "{name} {bounds:?}");
            home.run(&format!("audit {options} ~/archive")).unwrap();
        }
    }
}

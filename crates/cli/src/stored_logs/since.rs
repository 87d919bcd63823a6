//! `audit --since`.

use super::Unpacked;
use quorate_config::Config;
use serde_json::{Value, json};
use std::fs;

fn audit_since(home: &Unpacked, earlier: impl AsRef<[u8]>, rest: &str) -> Result<Value, String> {
    fs::write(home.path("earlier"), earlier).unwrap();
    let audited = home.run(&format!("audit --since ~/earlier {rest}"));
    audited.map(|report| report["since"].clone()).map_err(|failure| failure.code.into_owned())
}

#[test]
fn a_log_must_have_the_root_of_an_earlier_report_at_its_size() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    let (backup, archive) =
        ("--policy ~/kv/policy.txt ~/kv/backup", "--policy ~/kv/policy.txt ~/archive");
    let log = home.read("kv/policy.txt", "kv/backup");
    home.write_archive(&log, &[0, 2]).unwrap();
    let [early, late] = [archive, backup].map(|rest| home.run(&format!("audit {rest}")).unwrap());
    let saved = format!("\u{feff}{early:#}\n").replace('\n', "\r\n");
    assert_eq!(audit_since(&home, saved, backup), Ok(json!(2)));
    assert_eq!(audit_since(&home, late.to_string(), backup), Ok(json!(4)));
    assert_eq!(audit_since(&home, late.to_string(), archive), Err("audit-rollback".to_owned()));
    let changed = |member: &str, value: &Value| {
        let mut report = early.clone();
        report[member] = value.clone();
        audit_since(&home, report.to_string(), backup).unwrap_err()
    };
    assert_eq!(changed("root", &late["root"]), "audit-rollback");
    for (member, value) in
        [("origin", json!("other")), ("verified", json!(false)), ("root", json!(""))]
    {
        assert_eq!(changed(member, &value), "audit-since", "{member}");
    }
    assert_eq!(audit_since(&home, "", backup), Err("audit-since".to_owned()));
    for (first, expected) in [(2, Ok(json!(2))), (3, Err("audit-since".to_owned()))] {
        home.write_archive(&log, &[first, 4]).unwrap();
        assert_eq!(audit_since(&home, early.to_string(), archive), expected);
    }
}

#[test]
fn a_saved_head_counts_only_with_the_signatures_of_a_quorum() {
    let home = Unpacked::new("stored/format-2/cluster.tar.xz");
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/stored/format-2/response.http");
    let response = quorate_proof::parse_response(&fs::read(stored).unwrap(), "GET").unwrap();
    let (_, proof) = response.fields.iter().find(|(name, _)| name == "quorate-proof").unwrap();
    let proof = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, proof.trim_matches(':'));
    let proof = quorate_proof::TlogProof::parse(str::from_utf8(&proof.unwrap()).unwrap()).unwrap();
    let (mut head, folder) = (proof.checkpoint, "--policy ~/cluster/policy.txt ~/cluster/r0/data");
    let saved = head.text().replace('\n', "\r\n");
    assert_eq!(audit_since(&home, saved, folder), Ok(json!(head.head.size)));
    head.head.size -= 1;
    assert_eq!(audit_since(&home, head.text(), folder), Err("audit-since".to_owned()));
}

#[test]
fn a_half_continues_the_log_from_before_its_split() {
    let home = Unpacked::new("stored/split-0.5.0/cluster.tar.xz");
    let config = Config::load(&home.path("cluster/r0/quorate.toml")).unwrap();
    let (first, log) =
        (config.policies().first(), home.read("cluster/policy.txt", "cluster/r0/data"));
    let head = log.certificates[0].head;
    let root = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, head.root.0);
    let report =
        json!({ "verified": true, "origin": first.origin_text(), "size": head.size, "root": root });
    let folder = "--policy ~/cluster/policy.txt ~/cluster/r0/data";
    assert_eq!(audit_since(&home, report.to_string(), folder), Ok(json!(head.size)));
}

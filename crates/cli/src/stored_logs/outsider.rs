//! The refusals of `audit --secret`. None of them starts the program.

use super::Unpacked;
use quorate_crypto::CommonSecret;
use std::fs;

/// Removes a part of a program's backup, and returns the failure of its audit.
fn failure(removed: &str, arguments: &str) -> String {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    CommonSecret::from_peer(&[1; 32]).unwrap().create(&home.path("")).unwrap();
    let (backup, policy) = (home.path("program/backup"), "program/policy.txt");
    let version = quorate_node::backup::versions_in(&backup).stored_first().unwrap();
    if !removed.is_empty() {
        fs::remove_file(backup.join(removed.replace("VERSION", &version.to_string()))).unwrap();
    }
    home.write(&home.read(policy, "program/backup"), "program/backup").unwrap();
    let failure = home.run(&format!("audit --policy ~/{policy} {arguments}")).unwrap_err();
    format!("{}: {}", failure.code, failure.message)
}

#[test]
fn an_outsiders_audit_names_what_it_lacks() {
    let cases = [
        ("", "--secret ~/common.key ~/program", "audit-folder"),
        ("replay.toml", "--secret ~/program/backup", "has no replay.toml"),
        ("versions/first", "--secret ~/program/backup", "has no versions/first"),
        ("", "--secret ~/common.key ~/program/backup", "is no secret of this backup's chain"),
        ("", "~/program/backup --secret ~/common.key", "is no secret of this backup's chain"),
        (
            "versions/VERSION/files/app.py",
            "--secret ~/program/backup",
            "audit-incomplete: the execution has stopped at entry 1, which needs the missing",
        ),
    ];
    for (removed, arguments, expected) in cases {
        let failure = failure(removed, arguments);
        assert!(failure.contains(expected), "{failure}");
    }
}

//! The refusals of `audit --secret`. None of them starts the program.

use super::Unpacked;
use quorate_crypto::CommonSecret;
use quorate_store::Store;
use std::fs;

/// Removes a part of a program's backup, and returns the failure of its audit.
fn failure(removed: &str, arguments: &str) -> String {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    CommonSecret::from_peer(&[1; 32]).unwrap().create(&home.path("")).unwrap();
    let (backup, policy) = (home.path("program/backup"), "program/policy.txt");
    let version = Store::at(&backup).versions().stored_first().unwrap();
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

#[test]
fn a_backup_cannot_lead_its_audit_to_another_file() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    let audit = "audit --policy ~/program/policy.txt --secret ~/program/backup";
    home.write_archive(&home.read("program/policy.txt", "program/backup"), &[0, 2]).unwrap();
    let file = fs::read_dir(home.path("archive")).unwrap().next().unwrap().unwrap();
    fs::rename(file.path(), home.path("program/backup").join(file.file_name())).unwrap();
    assert!(home.run(audit).unwrap_err().message.contains("does not belong to the backup"));

    let first = home.path("program/backup/versions/first");
    fs::remove_file(&first).unwrap();
    std::os::unix::fs::symlink("../policy.txt", first).unwrap();
    assert!(home.run(audit).unwrap_err().message.contains("neither a file nor a folder"));
}

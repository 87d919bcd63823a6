//! What `recover` takes from the saved folder of an old member. Nothing here starts the program.

use super::Unpacked;
use quorate_crypto::CommonSecret;
use std::fs;

const RECOVER: &str = "recover --from ~/backup --config ~/cluster/r0/quorate.toml --member \
                       ~/a/member.toml ~/b/member.toml ~/c/member.toml ~/d/member.toml";
const SIGNED: &str = "--signed ~/a/recovery.txt ~/b/recovery.txt ~/c/recovery.txt ~/d/recovery.txt";

#[test]
fn a_recovery_needs_only_a_backup_and_a_members_folder_without_its_data() {
    let home = Unpacked::new("stored/traced-0.6.0/cluster.tar.xz");
    let rename = |from, to| fs::rename(home.path(from), home.path(to)).unwrap();
    home.run("backup --config ~/cluster/r0/quorate.toml ~/backup").unwrap();
    fs::remove_dir_all(home.path("cluster/r0/data")).unwrap();
    for name in ["a", "b", "c", "d"] {
        let new = format!("member new --name {name}.example/r0 --host {name}.example");
        home.run(&format!("{new} --dir ~/{name}")).unwrap();
    }
    let first_run = |name| home.run(&format!("{RECOVER} --dir ~/{name}"));

    rename("cluster/r0/keys/common.key", "common.key");
    assert!(first_run("a").unwrap_err().message.contains("keys/common.key; pass it with --secret"));
    rename("common.key", "cluster/r0/keys/common.key");
    let unknown = home.path("cluster/r0/keys/secret-1");
    fs::create_dir(&unknown).unwrap();
    CommonSecret::from_peer(&[1; 32]).unwrap().create(&unknown).unwrap();
    assert!(first_run("a").unwrap_err().message.contains("get a newer old policy.txt"));
    fs::remove_dir_all(unknown).unwrap();

    rename("cluster/r0/program", "program");
    for name in ["a", "b", "c", "d"] {
        first_run(name).unwrap();
    }
    let second_run = || home.run(&format!("{RECOVER} --dir ~/a --start-time 181 {SIGNED}"));
    assert_eq!(second_run().unwrap_err().code, "join-settings");
    let link = home.path("cluster/r0/program");
    std::os::unix::fs::symlink(home.path("program"), &link).unwrap();
    assert_eq!(second_run().unwrap_err().code, "join-settings", "it lies outside the folder");
    fs::remove_file(link).unwrap();
    rename("program", "cluster/r0/program");
    second_run().unwrap();
    let written = fs::read_to_string(home.path("a/quorate.toml")).unwrap();
    assert!(written.contains("start_timeout_ms = 181000"), "{written}");

    for file in ["program/stamps", "keys/common.key"] {
        let read = |folder| fs::read(home.path(folder).join(file)).unwrap();
        assert_eq!(read("a"), read("cluster/r0"), "{file}");
    }
    let command = |folder| {
        let config = crate::files::load_config(&home.path(folder).join("quorate.toml")).unwrap();
        config.program().unwrap().version.text().to_owned()
    };
    assert_eq!(command("a"), command("cluster/r0"));
}

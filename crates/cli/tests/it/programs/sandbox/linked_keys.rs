//! Keys that a tool for secrets keeps outside the replica's folder.

use super::*;
use std::os::unix::fs::symlink;

#[test]
fn the_targets_of_linked_keys_are_closed_inside_an_open_folder() {
    for limit in ["", "no-namespaces"] {
        let Some(mut fixture) = confining_fixtures().last() else { return };
        fixture.write("vault/public", "harmless\n");
        let vault = fixture.path("vault");
        let line = format!("cd {}; cat vote cosign public; sleep 600", vault.display());
        fixture.init(&["--run", &line, "--agree", "none"]);
        for (name, folder) in [("vote", &*vault), ("cosign", Path::new("../../../vault"))] {
            let key = fixture.path(&format!("cluster/r0/keys/{name}.key"));
            fs::rename(&key, vault.join(name)).unwrap();
            symlink(folder.join(name), key).unwrap();
        }
        for (name, target) in [("missing", "../../../vault/missing"), ("everything", "/")] {
            symlink(target, fixture.path("cluster/r0/data").join(name)).unwrap();
        }
        let mut start = fixture.quorate("start --config cluster/r0/quorate.toml");
        fixture.spawn(start.env(machine::LIMIT, machine::limit_with(limit)));
        let log = fixture.wait_for_output("harmless");
        assert!(!log.contains("quorate-key/"), "{limit}: {log}");
    }
}

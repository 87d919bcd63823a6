use super::{changes::Side, *};
use crate::fixtures::{bundle, volume};
use serde_json::json;

#[test]
fn nothing_in_a_bundle_can_name_a_path_outside_its_folder() {
    let file = json!({ "file": "" });
    let deep = (0..=Bundle::DEPTH_MAX).fold(file.clone(), |it, _| json!({ "folder": { "a": it } }));
    for (service, files) in [
        (json!({ "name": ".." }), json!([])),
        (json!({ "name": "a", "aliases": ["b\n1.2.3.4 c"] }), json!([])),
        (json!({ "name": "a", "mounts": { "/data": volume("..") } }), json!([])),
        (json!({ "name": "a", "mounts": { "/data": volume("a/b") } }), json!([])),
        (json!({ "name": "a", "mounts": { "/a/../..": "temporary" } }), json!([])),
        (json!({ "name": "a", "mounts": { "/quorate/work": "temporary" } }), json!([])),
        (json!({ "name": "a", "mounts": { "/a": { "files": 0 } } }), json!([])),
        (json!({ "name": "a", "variables": { "QUORATE_VARIABLES": "" } }), json!([])),
        (json!({ "name": "a", "privileged": "secret" }), json!([])),
        (json!({ "name": "a", "job": "secret" }), json!([])),
        (json!({ "name": "a" }), json!([{ "folder": { "../a": file } }])),
        (json!({ "name": "a" }), json!([{ "link": "/etc" }])),
        (json!({ "name": "a" }), json!([deep])),
    ] {
        let refusal = bundle(json!([service]), files).unwrap_err();
        assert!(!refusal.contains("secret"), "{refusal}");
    }
}

#[test]
fn changes_are_named_without_their_values() {
    let version = |text: &str, volume_name: &str, other: &str| {
        let services = json!([
            { "name": "db", "variables": { "POSTGRES_PASSWORD": text, "SAME": "1" } },
            { "name": other },
            { "name": "web", "command": [text],
              "mounts": { "/etc/a": { "files": 0 }, "/data": volume(volume_name) } },
        ]);
        let files = json!([{ "folder": { "key": { "file": text }, "same": { "file": "" } } }]);
        let names = ["host-web", "root-1", "with-db=2", &format!("with-{other}=3")];
        (Profile::of_names(&names.map(String::from)).unwrap(), bundle(services, files).unwrap())
    };
    let versions = [version("abcd", "one", "cache"), version("efgh", "two", "queue")];
    let [old, new] = versions.each_ref().map(|(rules, it)| Side { rules, bundle: Some(it) });
    let changes = VersionChanges::between(&old, &new);
    let expected = [
        "db: variables POSTGRES_PASSWORD",
        "queue: new, with the image sha256:3",
        "web: command",
        "web: mounts two at /data",
        "web: files /etc/a/key",
        "cache: removed",
    ];
    assert_eq!(changes.lines, expected);
    assert_eq!(changes.kept_passwords, ["db: POSTGRES_PASSWORD"]);
    assert_eq!(VersionChanges::between(&new, &new), VersionChanges::default());
}

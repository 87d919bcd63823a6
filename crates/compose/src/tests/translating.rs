use super::*;
use crate::{Finding, keys};
use proptest::{prelude::*, test_runner::RngSeed};
use std::os::unix::fs::{PermissionsExt as _, symlink};

const SHORT: &str = r#"
x-app: &app {SHOP, env_file: app.env, volumes: ["media:/media/", "./conf:/etc/shop:ro"]}
services:
  Web: {<<: *app, ports: ["80:8000"], depends_on: [db], environment: [A=own, B, UNSET]}
  worker: {<<: *app, command: run "a b" $$HOME, secrets: [key], links: ["db:store"]}
  db: {DB, tmpfs: "/run:size=1m", volumes: [./data:/rows]}
volumes: {media: }
secrets: {key: {file: ./conf/key}}
"#;

const LONG: &str = r#"
name: other
secrets: {key: {file: FOLDER/conf/key, name: other_key}}
volumes: {media: {name: other_media, external: false}}
networks: {default: {name: other_default}}
services:
  db:
    DB
    volumes:
      - {type: tmpfs, target: /run, tmpfs: {size: 1048576}}
      - {type: bind, source: FOLDER/data, target: /rows, bind: {create_host_path: true}}
    networks: {default: {aliases: [store]}}
  worker:
    SHOP
    command: [run, a b, $$HOME]
    environment: {A: file, C: "1.10"}
    depends_on: {db: {condition: service_started, required: true, restart: true}}
    secrets: [{source: key, target: /run/secrets/key}]
    volumes:
      - {type: bind, source: conf, target: /etc/shop, read_only: true}
      - {type: volume, source: media, target: /media, volume: {}}
  web:
    SHOP
    entrypoint: null
    ports: [{mode: ingress, target: 8000, published: "80", protocol: tcp}]
    environment: {A: own, B: dot, C: 1.10}
    depends_on: {db: {condition: service_healthy}}
    volumes: [./conf/:/etc/shop:ro, media:/media]
"#;

fn desktop_with_files(mode: u32) -> Desktop {
    let desktop = Desktop::new();
    desktop.write("app.env", "A=file\nC=1.10\n");
    desktop.write(".env", "B=dot\n");
    desktop.write("conf/key", "long");
    fs::set_permissions(desktop.path("conf/key"), fs::Permissions::from_mode(mode)).unwrap();
    desktop
}

#[test]
fn every_spelling_and_every_operator_gets_one_bundle() {
    let desktop = desktop_with_files(0o600);
    let application = desktop.read(SHORT).unwrap();
    assert_eq!((order_of(&application).as_str(), application.port), ("db web worker", 8000));
    let media = json!({ "volume": { "name": "media", "writable": true, "fills": true } });
    let expected = json!({
        "name": "worker", "command": ["run", "a b", "$HOME"], "exposed": [],
        "variables": { "A": "file", "C": "1.10" },
        "mounts": { "/etc/shop": { "files": 0 }, "/media": media, "/run/secrets/key": { "files": 1 } },
    });
    assert_eq!(json_of(&application, "worker"), expected);
    // Stored versions depend on this.
    assert_eq!(
        application.bundle.in_edition(5).hash().to_string(),
        "e60d94936a55955dfeead6e1478552f79b3257340a2967e7d100b95363354558"
    );

    let other = desktop_with_files(0o664);
    other.write("data/.gitkeep", "");
    other.write("conf/.git/HEAD", "");
    let long = LONG.replace("FOLDER", &other.folder.path().display().to_string());
    for yaml in [long, format!("\u{feff}{}", SHORT.replace('\n', "\r\n"))] {
        assert_eq!(other.read(&yaml).unwrap().bundle.text(), application.bundle.text());
    }
}

#[test]
fn one_refusal_names_every_cause_and_no_value_before_any_image_is_read() {
    let desktop = Desktop::new();
    let outside = tempfile::NamedTempFile::new().unwrap();
    symlink(outside.path(), desktop.path("link")).unwrap();
    desktop.write("r0/keys/vote.key", "secret");
    let causes = [
        ("enviroment: {A: secret}", "did you mean `environment`"),
        ("X-Quorate: {job: true}", "did you mean `x-quorate`"),
        ("privileged: true", "web.privileged: each service has a sandbox"),
        ("network_mode: host", "web.network_mode"),
        ("deploy: {replicas: 2}", "deploy.replicas: each instance runs a service once"),
        ("platform: linux/s390x", "this machine runs only"),
        ("volumes_from: [secret]", "mount a named volume in both"),
        ("networks: {a: {ipv4_address: secret}}", "networks.a.ipv4_address"),
        ("command: secret && b", "write it as a list"),
        ("env_file: link", "./link lies outside"),
        ("depends_on: [tools]", "\"tools\" is no active service"),
        ("secrets: [outer]", "secrets.outer.external"),
        ("expose: [secret]", "expected a port"),
        ("environment: {QUORATE_A: secret}", "begins with QUORATE_"),
        ("volumes:\n      - /var/run/docker.sock:/a", "no service gets /var/run/docker.sock"),
        ("  - ./r0:/c:ro", "among a member's keys"),
        ("  - ./app.conf:/d", "./app.conf is missing"),
        ("  - ./r0/data:/e", "overlaps with the mounted ./r0"),
        ("  - nowhere:/f", "\"nowhere\" is not declared"),
        ("  - nfs:/g", "volumes.nfs.driver_opts"),
        ("  - ./h:/proc/h", "cannot be / or lie in"),
        ("  - {type: volume, source: nfs, target: /i, volume: {subpath: secret}}", "subpath"),
    ];
    let keys = String::from_iter(causes.map(|(key, _cause)| format!("    {key}\n")));
    let yaml = format!(
        "services:\n  web:\n    image: missing\n    restart: always\n{keys}  \
         tools: {{profiles: [debug], devices: [a]}}\n\
         secrets: {{outer: {{external: true}}}}\nx-quorate: {{discard: /}}\n\
         volumes: {{nfs: {{driver_opts: {{o: secret}}}}, unused: {{external: true}}}}\n"
    );
    let refusal = desktop.read(&yaml).unwrap_err().replace("secrets", "");
    for (_key, cause) in causes {
        assert!(refusal.contains(&cause.replace("secrets", "")), "{cause}: {refusal}");
    }
    assert!(refusal.contains("compose.yaml, line 5, services.web.enviroment"), "{refusal}");
    assert!(refusal.contains(&format!("have {} problems", causes.len() + 1)), "{refusal}");
    assert!(!refusal.contains("secret"), "{refusal}");
}

#[test]
fn the_program_its_port_and_the_order_follow_from_ports_and_dependencies() {
    let job = "{condition: service_completed_successfully}";
    for (services, expected) in [
        ("a: {SHOP}", "a:8000 in a"),
        ("a: {SHOP, ports: [22, 443, 53/udp, 81, 82]}, b: {DB}", "a:81 in b a"),
        (
            "a: {DB, ports: [5432]}, b: {SHOP, ports: [80], links: [c]}, c: {DB, links: [a]}",
            "b:80 in a c b",
        ),
        ("a: {SHOP, links: [b]}, b: {SHOP}, c: {SHOP, ports: [80]}, d: {DB}", "c:80 in d c b a"),
        ("a: {DB, depends_on: [b]}, b: {SHOP, ports: [80]}", "b:80 in b a"),
        (&format!("a: {{SHOP, depends_on: {{b: {job}}}}}, b: {{SHOP}}"), "a:8000 in b a"),
        (
            "a: {SHOP, ports: [80]}, b: {DB, ports: [81]}",
            "{serve: NAME}` at the top, with one of: a, b",
        ),
        ("a: {SHOP, links: [b]}, b: {DB, links: [a]}", "these wait for each other: a, b"),
        ("a: {SHOP, links: ['b:a']}, b: {DB}", "\"a\" has the name \"a\" too"),
        ("a: {SHOP, profiles: [x]}", "and has 0"),
    ] {
        let found = match Desktop::new().read(&format!("services: {{{services}}}")) {
            Ok(it) => format!("{}:{} in {}", it.program, it.port, order_of(&it)),
            Err(refusal) => refusal,
        };
        assert!(found.contains(expected), "{services}: {found}");
    }
}

#[test]
fn a_declared_volume_stays_unless_a_mount_covers_it_and_a_file_needs_one() {
    let desktop = Desktop::new();
    let volumes = |keys: &str| {
        let application = desktop.read(&format!("services: {{a: {{{keys}}}}}")).unwrap();
        let names = Vec::from_iter(application.bundle.volumes()).join(" ");
        application.check_has_volume().map_or_else(|error| error.to_string(), |()| names)
    };
    assert_eq!(volumes("DB"), "a@+rows");
    assert_eq!(
        volumes("DB, volumes: [/srv/a+b, ../../nowhere/c:/rows]"),
        "@..+..+nowhere+c a@+srv+a%2Bb"
    );
    assert_eq!(volumes("x-quorate: {file: shop, volume: [/a/b, /a/b/c]}, tmpfs: /a"), "a@+a+b");
    assert!(volumes("DB, tmpfs: /rows").contains("no service has a volume"));
    assert_eq!(volumes("x-quorate: {file: shop, volume: none}"), "");
    assert!(desktop.notes().contains("stay empty on this machine: ../../nowhere/c"));
}

#[test]
fn the_doctors_file_lies_below_the_users_and_never_contradicts_it() {
    let desktop = Desktop::new();
    let yaml = "x-quorate: {start-time: 9, volatile-field: own}\nservices: {Web: {SHOP}}";
    let key = |service: Option<&str>, name: &str| (service.map(str::to_owned), name.to_owned());
    let many = |items: &[&[&str]]| {
        Finding::Many(items.iter().map(|it| it.iter().map(|&word| word.into()).collect()).collect())
    };
    let started = [(key(None, "start-time"), Finding::One("9".into()))].into();
    let mut ended = BTreeMap::from([
        (key(None, "start-time"), Finding::One("9".into())),
        (key(None, "volatile-field"), many(&[&["own"], &["etag"]])),
        (key(None, "replace-text"), many(&[&["/*", "(\\d+)$A \"", "0"]])),
        (key(Some("web"), "volume"), many(&[&["/one"]])),
    ]);
    desktop.read(yaml).unwrap().findings.unwrap().write(&started, &ended).unwrap();
    ended.insert(key(Some("web"), "volume"), many(&[&["/two"]]));
    desktop.read(yaml).unwrap().findings.unwrap().write(&started, &ended).unwrap();
    let application = desktop.read(yaml).unwrap();
    let expected = json!({
        "replace-text": ["/*", "(\\d+)$A \"", "0"], "start-time": ["9"], "volatile-field": ["etag", "own"],
    });
    assert_eq!(json!(application.options), expected);
    assert_eq!(application.bundle.volumes(), ["web@+one", "web@+two"].into());

    ended.insert(key(None, "start-time"), Finding::One("60".into()));
    let refusal = application.findings.unwrap().write(&started, &ended).unwrap_err().to_string();
    assert!(
        refusal.contains("line 1, x-quorate.start-time: the service needs \"60\""),
        "{refusal}"
    );
    assert_eq!(order_of(&desktop.read("services: {other: {SHOP}}").unwrap()), "other");
}

#[test]
fn the_manual_has_the_same_table_of_keys() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/compose.md");
    let page = fs::read_to_string(path).unwrap();
    let conditional = keys::CONDITIONAL.map(|(key, _values)| key).join(" ");
    for (kind, names) in [
        ("honoured", keys::HONOURED),
        ("ignored", keys::IGNORED),
        ("ignored, with a note", keys::NOTED),
        ("refused, unless the value changes nothing", &conditional),
    ] {
        let mut row = page.lines().find(|line| line.starts_with(&format!("| {kind} |"))).unwrap();
        let (_before, protecting) = page.split_once("### Keys that protect a service").unwrap();
        let with_protecting = format!("{row} {}", protecting.split("\n## ").next().unwrap());
        if kind == "honoured" {
            row = &with_protecting;
        }
        names.split(' ').for_each(|name| assert!(row.contains(&format!("`{name}`")), "{name}"));
    }
}

fn any_yaml() -> impl Strategy<Value = String> {
    let known = format!("{} x-quorate type source target file volume job path", keys::HONOURED);
    let key = prop::sample::select(Vec::from_iter(known.split(' ').map(str::to_owned)));
    let leaves = ["a", "./a:/b", "/", "80", "0-9", "none", "bind", "true", "~", "''", "[]", "web"];
    let leaf = prop::sample::select(leaves.to_vec()).prop_map(str::to_owned);
    let pairs = move |values| {
        prop::collection::btree_map(key.clone(), values, 0..4).prop_map(|all| {
            let pairs = all.iter().map(|(key, value)| format!("{key}: {value}"));
            format!("{{{}}}", Vec::from_iter(pairs).join(", "))
        })
    };
    let inner_pairs = pairs.clone();
    pairs(
        leaf.prop_recursive(3, 16, 3, move |inner| {
            let list = prop::collection::vec(inner.clone(), 0..3);
            prop_oneof![
                list.prop_map(|items| format!("[{}]", items.join(", "))),
                inner_pairs(inner)
            ]
        })
        .boxed(),
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_service_is_translated_or_refused_with_its_line(keys in any_yaml()) {
        let yaml = format!("services:\n  web:\n    <<: {keys}\n    SHOP");
        match Desktop::new().read(&yaml) {
            Ok(application) => prop_assert_eq!(order_of(&application), "web"),
            Err(refusal) => prop_assert!(refusal.contains("compose.yaml, line "), "{}", refusal),
        }
    }
}

#[test]
fn each_key_that_protects_enters_the_bundle_from_edition_6_on() {
    let desktop = Desktop::new();
    let read = |keys: &str| {
        let top = "networks: {a: {name: same}, b: {name: same, internal: true}}";
        desktop.read(&format!("services: {{web: {{SHOP, {keys}}}}}\n{top}"))
    };
    let plain = read("tmpfs: /run").unwrap().bundle;
    for (keys, expected) in [
        ("read_only: True", r#""read_only":true"#),
        ("cap_drop: [all], cap_add: [cap_kill]", r#"{"capabilities":["KILL"]}"#),
        ("cap_drop: [ALL]", r#"{"capabilities":[]}"#),
        ("group_add: [mail, 7]", r#"{"groups":["7","mail"]}"#),
        ("security_opt: ['no-new-privileges:true']", r#"{"no_new_privileges":true}"#),
        ("networks: [b]", r#"{"networks":{"a":{"internal":true}}}"#),
        ("pids_limit: 50", r#"{"processes":50}"#),
        ("mem_limit: 1.5k", r#"{"memory_bytes":1536}"#),
        ("deploy: {resources: {limits: {memory: 1K, pids: 9}}}", r#"9,"memory_bytes":1024}"#),
        ("shm_size: 2kb", r#"{"shared_bytes":2048}"#),
        ("volumes: [{type: tmpfs, target: /dev/shm, tmpfs: {size: 9}}]", r#"{"shared_bytes":9}"#),
        ("security_opt: ['no-new-privileges:1']", r#"{"no_new_privileges":true}"#),
    ] {
        let bundle = read(&format!("tmpfs: /run, {keys}")).unwrap().bundle;
        let text = String::from_utf8(bundle.in_edition(6).text()).unwrap();
        assert!(text.contains(expected), "{keys}: {text}");
        assert_eq!(bundle.in_edition(5).hash(), plain.hash(), "{keys}");
    }
    let sized = read("tmpfs: '/run:rw,size=1k,mode=770,uid=7'").unwrap().bundle;
    let text = String::from_utf8(sized.text()).unwrap();
    assert!(text.contains(r#"{"/run":{"user":7,"mode":504,"bytes":1024}}"#), "{text}");
    assert_eq!(sized.in_edition(5).hash(), plain.hash());
    for (keys, expected) in [
        ("tmpfs: [/run, '/dev/shm:size=1k,mode=1777']", r#"{"shared_bytes":1024}"#),
        ("tmpfs: '/run:mode=2775,exec,nosuid'", r#"{"mode":1533,"executes":true}"#),
        ("volumes: [{type: tmpfs, target: /run, tmpfs: {mode: 1023}}]", r#"{"mode":1023}"#),
        ("volumes: [{type: tmpfs, target: /run, tmpfs: {mode: '500'}}]", r#"{"mode":320}"#),
    ] {
        let bundle = read(keys).unwrap().bundle;
        let text = String::from_utf8(bundle.text()).unwrap();
        assert!(text.contains(expected), "{keys}: {text}");
        assert_eq!(bundle.in_edition(5).hash(), plain.hash(), "{keys}");
    }
    assert!(!desktop.notes().contains("no effect"));
    let unset = read("tmpfs: /run, mem_limit: '', pids_limit: '', shm_size: ''");
    assert_eq!(unset.unwrap().bundle.hash(), plain.hash());
    for (network, reason) in [
        ("internl: true", "internal"),
        ("driver_opts: {com.docker.network.bridge.enable_icc: 'false'}", "separate ones"),
    ] {
        let text = format!("services: {{web: {{SHOP}}}}\nnetworks: {{default: {{{network}}}}}");
        assert!(desktop.read(&text).unwrap_err().contains(reason), "{network}");
    }

    for keys in ["cap_add: [CHOWN]", "networks: [default]", "security_opt: [seccomp=unconfined]"] {
        assert_eq!(read(&format!("tmpfs: /run, {keys}")).unwrap().bundle.hash(), plain.hash());
    }
    for (keys, reason) in [
        ("read_only: mostly", "true or false"),
        ("cap_drop: [CHOW]", "no such capability"),
        ("security_opt: ['apparmor:strict']", "no profile"),
        ("mem_limit: plenty", "expected a size"),
        ("tmpfs: '/run:size=50%'", "expected a size"),
        ("tmpfs: '/run:nr_inodes=9'", "cannot be honoured"),
        ("tmpfs: '/dev/shm:ro'", "takes only a size"),
    ] {
        assert!(read(keys).unwrap_err().contains(reason), "{keys}");
    }
}

#[test]
fn no_key_that_protects_a_service_is_ignored() {
    let by_reason = [
        ("it concerns Docker's own tools", "logging label* annotations attach develop build"),
        ("no service has a terminal", "tty stdin_open"),
        ("the replica starts, watches and stops it", "init stop_grace_period healthcheck"),
        ("no name leads out of the instance", "dns* extra_hosts"),
        ("all members must have equal values", "sysctls ulimits"),
        ("it needs control groups, and only shares the machine out", "cpu* blkio_config oom_*"),
        ("it only refines `mem_limit`", "mem_reservation mem_swappiness memswap_limit"),
        ("Docker itself follows it only on some file systems", "storage_opt"),
        ("its limits of memory and processes are honoured", "deploy"),
    ];
    let sorted = |lists: &[&'static str]| {
        std::collections::BTreeSet::from_iter(lists.iter().flat_map(|list| list.split(' ')))
    };
    let explained = sorted(&by_reason.map(|(_reason, keys)| keys));
    assert_eq!(sorted(&[crate::keys::IGNORED, crate::keys::NOTED]), explained);
}

#[test]
fn a_restart_policy_enters_the_bundle_from_edition_6_on() {
    use quorate_version::RestartPolicy::{Always, No, OnFailure};
    let desktop = Desktop::new();
    let read = |keys: &str| desktop.read(&format!("services: {{web: {{SHOP, {keys}}}}}"));
    let plain = read("init: true").unwrap().bundle;
    for (keys, policy) in [
        ("restart: no", No),
        ("restart: unless-stopped", Always),
        ("restart: on-failure", OnFailure(0)),
        ("restart: 'on-failure:3'", OnFailure(3)),
        ("deploy: {restart_policy: {delay: 5s}}", Always),
        ("restart: always, deploy: {restart_policy: {condition: none}}", No),
        ("deploy: {restart_policy: {condition: on-failure, max_attempts: 2}}", OnFailure(2)),
    ] {
        let bundle = read(keys).unwrap().bundle;
        assert_eq!(bundle.in_edition(6).service("web").unwrap().restart, policy, "{keys}");
        assert_eq!(bundle.in_edition(5).hash(), plain.hash(), "{keys}");
    }
    assert!(!desktop.notes().contains("no effect"));
    assert!(read("restart: sometimes").unwrap_err().contains("unless-stopped"));
}

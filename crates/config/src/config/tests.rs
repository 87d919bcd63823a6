use super::*;
use quorate_crypto::{Role, SecretKey};

fn key(seed: u8) -> String {
    SecretKey::from_seed(Role::Vote, &[seed; 32]).public().to_string()
}

/// Returns a valid configuration with four members.
fn valid_table() -> toml::Table {
    let members = (0..4_u8).map(|i| {
        format!(
            "[[members]]\nid = {i}\nname = \"org-{i}.example/r{i}\"\naddress = \
             \"127.0.0.1:760{i}\"\n\
             gateway = \"http://127.0.0.1:740{i}\"\nvote = \"{}\"\ncosign = \"{}\"\nlog = \"{}\"\n\
             tls = \"{}\"\n",
            key(4 * i + 1),
            key(4 * i + 2),
            key(4 * i + 3),
            key(4 * i + 4)
        )
    });
    let head = "chain = \"0123456789abcdef\"\nname = \"shop.example\"\ngenesis_ms = 1763658123456\n\
                replica = 2\n[listen]\ngateway = \"127.0.0.1:7402\"\n\
                operations = \"127.0.0.1:7502\"\nreplica = \"127.0.0.1:7602\"\n";
    toml::from_str(&members.fold(head.to_owned(), |text, member| text + &member)).unwrap()
}

fn load(table: &toml::Table) -> Result<Config, ConfigError> {
    Config::parse(&toml::to_string(table).unwrap(), "/cluster/r2".into())
}

/// Returns the valid table with one value set at a path such as `members.1.id`.
fn with(path: &str, new: impl Into<toml::Value>) -> toml::Table {
    let mut root = toml::Value::Table(valid_table());
    let mut target = &mut root;
    for part in path.split('.') {
        target = match (part.parse::<usize>(), target) {
            (Ok(number), toml::Value::Array(array)) => &mut array[number],
            (_, toml::Value::Table(table)) => {
                table.entry(part).or_insert_with(|| toml::Table::new().into())
            }
            _ => panic!("{path} does not exist"),
        };
    }
    *target = new.into();
    match root {
        toml::Value::Table(table) => table,
        _ => panic!("{path} replaced the root table"),
    }
}

/// Returns the valid table with this as its second CORS origin.
fn with_origin(second: &str) -> toml::Table {
    with("cors_origins", vec!["https://app.example:8443".to_owned(), second.to_owned()])
}

/// Returns the valid table with an external service and one value set in `[copy]`.
fn with_instance(field: &str, new: impl Into<toml::Value>) -> toml::Table {
    let mut table = with(&format!("copy.{field}"), new);
    table.insert("service".to_owned(), "http://127.0.0.1:9000".into());
    table
}

#[test]
fn a_reset_path_on_the_instance_is_reserved() {
    let mut table = with_instance("restore", "replay");
    let instance = table["copy"].as_table_mut().unwrap();
    instance.insert("reset_url".to_owned(), "http://127.0.0.1:9000/admin/reset".into());
    instance.insert("volatile_fields".to_owned(), vec!["etag", "x-total"].into());
    instance.insert("response_fields".to_owned(), vec!["x-total"].into());
    let config = load(&table).unwrap();
    let plan = config.instance().unwrap();
    assert_eq!(plan.endpoint.address(), "127.0.0.1:9000");
    assert_eq!(plan.reserved_paths, ["/admin/reset"]);
    let text = toml::to_string(config.file()).unwrap();
    assert_eq!(Config::parse(&text, "/".into()).unwrap().file(), config.file());
    let instance = table["copy"].as_table_mut().unwrap();
    instance.insert("reset_url".to_owned(), "http://127.0.0.1:9001/reset".into());
    assert!(load(&table).unwrap().instance().unwrap().reserved_paths.is_empty(), "another port");
    table["copy"]["reset_url"] = "http://LocalHost:9000/reset".into();
    assert_eq!(load(&table).unwrap().instance().unwrap().internal_paths, ["/reset"]);
    assert!(load(&valid_table()).unwrap().instance().is_none());
}

#[test]
fn the_save_and_load_paths_are_reserved() {
    let mut table = with_instance("restore", "snapshot");
    let instance = table["copy"].as_table_mut().unwrap();
    instance.insert("save_url".to_owned(), "http://127.0.0.1:9000/state".into());
    instance.insert("load_url".to_owned(), "http://127.0.0.1:9000/state/new".into());
    let config = load(&table).unwrap();
    let plan = config.instance().unwrap();
    assert_eq!(plan.reserved_paths, ["/state", "/state/new"]);
    assert_eq!((plan.snapshots.as_ref().unwrap().entries, &plan.reset), (1000, &None));
    let instance = table["copy"].as_table_mut().unwrap();
    instance.insert("reset_url".to_owned(), "http://127.0.0.1:9000/reset".into());
    assert_eq!(load(&table).unwrap().instance().unwrap().reserved_paths.len(), 3);
    let instance = table["copy"].as_table_mut().unwrap();
    instance.insert("reset_command".to_owned(), vec!["true"].into());
    assert!(load(&table).unwrap_err().to_string().contains("at most one of"));
}

#[test]
fn the_answer_rules_are_fixed_by_the_policy() {
    let mut table = with_instance("volatile_fields", vec!["etag", "cache-control"]);
    let plain = load(&with_instance("canonical_json", false)).unwrap();
    let config = load(&table).unwrap();
    let lines = "# quorate-answers/1 not-covered field cache-control\n\
                 # quorate-answers/1 not-covered field etag\n";
    assert_eq!(config.policy().text(), format!("{lines}{}", plain.policy().text()));
    // Entry 0 of a log names the policy only by its digest.
    config.check_genesis(&config.policy().digest()).unwrap();
    let error = config.check_genesis(&plain.policy().digest()).unwrap_err();
    assert_eq!(error.code(), "config-answers-differ");
    let expected = "says: no comparison options; [copy] says: not-covered field cache-control, \
                    not-covered field";
    assert!(error.to_string().contains(expected), "{error}");
    let error = plain.check_genesis(&config.policy().digest()).unwrap_err();
    assert_eq!(error.code(), "config-policy-differs");

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("quorate.toml");
    table.insert("policy".to_owned(), "policy.txt".into());
    std::fs::write(&path, toml::to_string(&table).unwrap()).unwrap();
    let load_with = |policy: &str| {
        std::fs::write(folder.path().join("policy.txt"), policy).unwrap();
        Config::load(&path).map(|config| config.policy().text().to_owned())
    };
    assert_eq!(load_with(config.policy().text()).as_deref(), Ok(config.policy().text()));
    let code = |policy: &str| load_with(policy).unwrap_err().code();
    assert_eq!(code(plain.policy().text()), "config-answers-differ");
    let more = format!("# quorate-answers/1 not-covered json-spelling\n{}", config.policy().text());
    let error = load_with(&more).unwrap_err().to_string();
    assert!(error.contains("policy says: not-covered json-spelling, not-covered field"), "{error}");
    assert_eq!(
        code(&format!("# quorate-answers/2 x\n{}", plain.policy().text())),
        "policy-answers"
    );
    assert_eq!(code(&format!("\n{}", config.policy().text())), "config-policy-differs");
    // A BOM and CRLF line endings do not change the policy.
    let saved = format!("\u{feff}{}\r\n", config.policy().text().replace('\n', "\r\n"));
    assert_eq!(load_with(&saved).as_deref(), Ok(config.policy().text()));
    assert_eq!(code(&format!("# quorate-rules/3\n{}", plain.policy().text())), "policy-rules");
    std::fs::remove_file(folder.path().join("policy.txt")).unwrap();
    assert_eq!(Config::load(&path).unwrap_err().code(), "config-unreadable");
}

#[test]
fn a_minimal_file_gets_the_defaults() {
    let config = load(&valid_table()).unwrap();
    assert_eq!((config.me(), config.committee().quorum()), (ReplicaId(2), 3));
    assert_eq!(config.keys(), Path::new("/cluster/r2/keys"));
    assert_eq!(config.file().ordering, OrderingTable::default());
    assert_eq!((&*config.file().engine, &*config.file().service), ("pbft", "kv"));
    assert_eq!(config.policy().witnesses().len(), 4);
    assert!(!config.policy().is_development());
}

#[test]
fn a_configuration_round_trips() {
    let config = load(&valid_table()).unwrap();
    let text = toml::to_string(config.file()).unwrap();
    assert_eq!(Config::parse(&text, "/".into()).unwrap().file(), config.file());
    assert!(!text.contains("[limits]"), "defaults must be omitted: {text}");
}

#[test]
fn each_mistake_has_its_code() {
    let three_members =
        toml::Value::Array(valid_table()["members"].as_array().unwrap()[..3].to_vec());
    let mut without_chain = valid_table();
    without_chain.remove("chain");
    let table: Vec<(&str, toml::Table, &str)> = vec![
        ("config-syntax", without_chain, "chain"),
        ("config-syntax", with("ports", 7), "ports"),
        ("config-syntax", with("listen.gateway", "nowhere"), "socket address"),
        ("config-syntax", with("members.0.id", -1), "id = -1"),
        ("config-syntax", with("limits.body_max", 1), "body_max"),
        ("config-value", with("chain", "XYZ"), "chain"),
        ("config-value", with("name", "shop.example/a"), "name"),
        ("config-value", with("name", ""), "name"),
        ("config-value", with("aliases", vec!["a b"]), "aliases[0]"),
        ("config-value", with("listen.gateway", "127.0.0.1:0"), "listen"),
        ("config-value", with("members.1.vote", "00"), "members[1].vote"),
        ("config-value", with("members.1.tls", key(1).replacen('0', "g", 1)), "members[1].tls"),
        ("config-value", with("members.1.address", "10.0.0.1"), "members[1].address"),
        ("config-value", with("members.1.address", "a:b:1"), "members[1].address"),
        ("config-value", with_origin("https://a.example/"), "cors_origins[1]"),
        ("config-value", with_origin("a.example"), "cors_origins[1]"),
        ("config-value", with_origin("https://A.example"), "cors_origins[1]"),
        ("config-value", with_origin("https://a.example:443"), "cors_origins[1]"),
        ("config-value", with_origin("https://a@a.example"), "cors_origins[1]"),
        ("config-value", with("members.1.gateway", "10.0.0.1:80"), "members[1].gateway"),
        ("config-value", with("members.1.gateway", "http://a/b"), "members[1].gateway"),
        ("config-value", with("members.1.name", "a b"), "members[1].name"),
        ("config-out-of-bounds", with("ordering.window", 0), "ordering.window"),
        ("config-out-of-bounds", with("limits.certify_timeout_ms", 0), "certify_timeout_ms"),
        ("config-out-of-bounds", with("genesis_ms", 0), "genesis_ms"),
        ("config-duplicate-id", with("members.1.id", 0), "id 0"),
        ("config-missing-id", with("members.3.id", 7), "id 3"),
        ("config-duplicate-name", with("members.1.name", "org-0.example/r0"), "org-0"),
        ("config-duplicate-address", with("members.1.address", "127.0.0.1:7600"), "7600"),
        ("config-duplicate-address", with("listen.gateway", "127.0.0.1:7502"), "7502"),
        ("config-duplicate-key", with("members.1.vote", key(1)), "members[0].vote"),
        ("config-duplicate-key", with("members.1.vote", key(6)), "members[1].cosign"),
        ("config-not-a-member", with("replica", 4), "4"),
        ("config-no-quorum", with("members", three_members), "at least 4"),
        ("config-unknown-engine", with("engine", "raft"), "raft"),
        ("config-value", with("service", "python3 app.py"), "python3 app.py"),
        ("config-value", with("service", "https://127.0.0.1:9000"), "http://HOST:PORT"),
        ("config-value", with("service", "http://127.0.0.1"), "http://HOST:PORT"),
        ("config-value", with("service", "http://127.0.0.1:9000/api"), "http://HOST:PORT"),
        ("config-value", with("copy.canonical_json", true), "`program` or a URL"),
        ("config-value", with("service", "program"), "command line"),
        ("config-value", with_instance("run", "flask run"), "if [copy] has `run`"),
        ("config-value", with_instance("discard", vec!["/cart"]), "or `discard`"),
        ("config-value", with_instance("restore", "replay"), "exactly one"),
        ("config-value", with_instance("reset_url", "http://127.0.0.1:9000/reset"), "restore"),
        ("config-value", with_instance("response_fields", vec!["X-A"]), "lower case"),
        ("config-value", with_instance("request_fields", vec!["accept"]), "already covered"),
        ("config-value", with_instance("volatile_fields", vec!["date"]), "date"),
        ("config-value", with_instance("restore", "snapshot"), "save_url and load_url"),
        ("config-value", with_instance("save_url", "http://127.0.0.1:9000/save"), "only this mode"),
        ("config-out-of-bounds", with_instance("snapshot_entries", 0), "snapshot_entries"),
        ("config-syntax", with_instance("restore", "pray"), "pray"),
        ("config-out-of-bounds", with_instance("call_timeout_ms", 1), "call_timeout_ms"),
        ("config-not-for-development", with("development", true), "shop.example"),
        ("config-policy", with("members.1.cosign", "00".repeat(32)), "policy"),
    ];
    let mut failures = Vec::new();
    for (code, table, fragment) in table {
        match load(&table) {
            Err(error) if error.code() == code && error.to_string().contains(fragment) => {}
            other => failures.push((code, fragment, other.err().map(|error| error.to_string()))),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn settings_with_which_the_replica_cannot_start_are_refused() {
    let with_cometbft = |path, address: &str| {
        let mut table = with(path, address);
        table.insert("engine".to_owned(), "cometbft".into());
        table
    };
    for (table, fragment) in [
        (with("limits.header_lines_max", 101), "8..=100"),
        (with("limits.in_flight_body_bytes_max", (1 << 20) - 1), "in_flight_body_bytes_max"),
        (with("aliases", vec!["a.example,b.example"]), "a.example,b.example"),
        (with_instance("response_fields", vec!["server-timing"]), "server-timing"),
        (with_cometbft("listen.replica", "127.0.0.1:65436"), "listen.replica"),
        (with_cometbft("members.1.address", "127.0.0.1:65436"), "member's address"),
    ] {
        let error = load(&table).unwrap_err().to_string();
        assert!(error.contains(fragment), "{error}");
    }
    load(&with("limits.header_lines_max", 100)).unwrap();
    load(&with("limits.in_flight_body_bytes_max", 1 << 20)).unwrap();
    load(&with_cometbft("listen.replica", "127.0.0.1:65435")).unwrap();
}

#[test]
fn a_discard_names_a_route_or_a_folder() {
    for (route, is_valid) in [("/cart", true), ("db=var/x/", true), ("", false), ("./x", false)] {
        let mut table = with("copy.discard", vec![route]);
        table.insert("service".to_owned(), "program".into());
        table["copy"].as_table_mut().unwrap().insert("run".to_owned(), "shop".into());
        let error = load(&table).err().map(|error| error.to_string());
        assert_eq!(error.is_none(), is_valid, "{error:?}");
        assert!(error.is_none_or(|error| error.contains("begins with a slash")));
    }
}

#[test]
fn the_error_for_a_missing_file_names_its_path() {
    let error = Config::load(Path::new("/nowhere/quorate.toml")).unwrap_err();
    assert_eq!(error.code(), "config-unreadable");
    assert!(error.to_string().contains("/nowhere/quorate.toml"));
}

#[test]
fn a_truncated_or_corrupt_file_never_causes_a_panic() {
    let text = toml::to_string(&valid_table()).unwrap();
    for cut in (0..text.len()).step_by(7) {
        let _ = Config::parse(&text[..cut], PathBuf::new());
        let mut bytes = text.clone().into_bytes();
        bytes[cut] ^= 0x15;
        if let Ok(text) = String::from_utf8(bytes) {
            let _ = Config::parse(&text, PathBuf::new());
        }
    }
}

#[test]
fn a_limit_that_would_refuse_a_batch_of_layer_2_is_raised() {
    let limits = |layer2: &[String]| {
        let mut table = with("limits.body_bytes_max", 1_000);
        table["limits"]
            .as_table_mut()
            .unwrap()
            .insert("in_flight_body_bytes_max".into(), 2_000.into());
        table.insert("rules".to_owned(), 2.into());
        table.insert("layer2".to_owned(), layer2.to_vec().into());
        let limits = load(&table).unwrap().file().limits.clone();
        [limits.body_bytes_max, limits.in_flight_body_bytes_max]
    };
    assert_eq!(limits(&[format!("s0 {}", key(101)), format!("s1 {}", key(102))]), [4_456_448; 2]);
    assert_eq!(limits(&[]), [1_000, 2_000]);
}

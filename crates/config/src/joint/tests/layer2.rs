//! Tests of setting up a chain with layer 2.

use super::*;
use crate::{SequencerConfig, member::parse_key};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::PublicUrl;
use quorate_rollup::{layer::VERSION, rules::LayerRules};

/// The folders of four replicas and two sequencers. `x` becomes s0, and `y` becomes s1.
pub(crate) const SIX: [&str; 6] = ["y", "a", "b", "x", "c", "d"];

impl Organisations {
    pub(crate) fn with_sequencers() -> Self {
        let organisations = Self::new();
        for name in ["y", "x"] {
            organisations.add_sequencer(name);
        }
        organisations
    }

    fn add_sequencer(&self, name: &str) {
        let member = NewMember { name: format!("org-{name}.example/s"), ..self.member(name) };
        new_sequencer(&member).unwrap();
    }

    fn member_file(&self, name: &str) -> toml::Table {
        fs::read_to_string(self.dir(name).join(MEMBER_FILE)).unwrap().parse().unwrap()
    }
}

#[test]
fn a_new_sequencer_has_two_private_keys_and_a_public_file() {
    let organisations = Organisations::with_sequencers();
    let (keys, public) = (organisations.dir("x").join("keys"), organisations.member_file("x"));
    assert_eq!(fs::read_dir(&keys).unwrap().count(), 2);
    assert_eq!(keys.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    for (name, role) in [("seal", Role::Client), ("tls", Role::Tls)] {
        let key = SecretKey::read(&keys.join(format!("{name}.key")), role).unwrap();
        assert_eq!(public[name].as_str().and_then(parse_key), Some(key.public()));
    }
    assert_eq!(public["address"].as_str(), Some("x.example:7600"));
    assert_eq!(public["gateway"].as_str(), Some("https://x.example:7400"));
    assert_eq!(new_sequencer(&organisations.member("x")).unwrap_err().code(), "init-exists");
    let invalid = NewMember { name: "a b".to_owned(), ..organisations.member("z") };
    assert_eq!(new_sequencer(&invalid).unwrap_err().code(), "member-file");
    assert!(!organisations.dir("z").exists());
}

#[test]
fn all_six_members_get_the_same_chain_for_any_file_order_and_encoding() {
    let organisations = Organisations::with_sequencers();
    let first = organisations.join("a", &SIX).unwrap();
    save_as_utf16(&organisations.dir("x").join(MEMBER_FILE));
    let shared = |joined: &JoinedCluster| {
        let mut table: toml::Table = fs::read_to_string(&joined.config).unwrap().parse().unwrap();
        let own = ["replica", "sequencer"].map(|key| table.remove(key)?.as_integer());
        (own, (table, fs::read_to_string(&joined.policy).unwrap(), joined.fingerprint.clone()))
    };
    let (mut files, mut roles) = (SIX, Vec::new());
    for name in ["a", "d", "b", "c", "x", "y"] {
        files.rotate_left(1);
        let joined = organisations.join(name, &files).unwrap();
        assert_eq!(shared(&joined).1, shared(&first).1, "{name}");
        assert_eq!(joined.sequencers, ["org-x.example/s", "org-y.example/s"]);
        roles.push((joined.role, shared(&joined).0));
    }
    assert_eq!(roles[1], (MemberRole::Replica(ReplicaId(3)), [Some(3), None]));
    assert_eq!(roles[4], (MemberRole::Sequencer(0), [None, Some(0)]));
    assert_eq!(roles[5], (MemberRole::Sequencer(1), [None, Some(1)]));
}

#[test]
fn a_replica_knows_the_sequencers_of_a_new_chain() {
    let organisations = Organisations::with_sequencers();
    let config = Config::load(&organisations.join("a", &SIX).unwrap().config).unwrap();
    let keys = |field: &str| {
        ["x", "y"].map(|it| parse_key(organisations.member_file(it)[field].as_str().unwrap()))
    };
    let named: Vec<_> = config.layer2().iter().map(|it| (&*it.name, Some(it.key))).collect();
    assert_eq!(named, [("s0", keys("seal")[0]), ("s1", keys("seal")[1])]);
    assert_eq!(config.sequencer_keys(), keys("tls").map(Option::unwrap));
    let file = config.file();
    assert_eq!(file.sequencers, ["https://x.example:7400", "https://y.example:7400"]);
    assert!(file.aliases.contains(&"y.example:7400".to_owned()));
    assert!(config.public_urls().contains(&PublicUrl::parse("https://y.example:7400").unwrap()));
    let limits = [file.limits.body_bytes_max, file.limits.in_flight_body_bytes_max];
    assert_eq!(limits, [32 << 20, 256 << 20]);
    let expected = LayerRules { version_max: Some(VERSION), checkpoint_positions: None };
    assert_eq!(LayerRules::of(config.policy()), expected);
}

#[test]
fn the_fingerprint_covers_every_field_of_a_sequencers_file() {
    let organisations = Organisations::with_sequencers();
    let (plan, roster) = (organisations.plan("a"), organisations.roster(&SIX));
    let without = Roster { sequencers: Vec::new(), ..roster.clone() };
    let mut seen = BTreeSet::from([&roster, &without].map(|it| fingerprint_of(&plan, it)));
    let changes: [fn(&mut PublicSequencer); 7] = [
        |it| it.name += "2",
        |it| it.made_ms -= 1,
        |it| it.port += 1,
        |it| it.address = "z.example:1".to_owned(),
        |it| it.gateway = "https://z.example".to_owned(),
        |it| it.seal = "0".repeat(64),
        |it| it.tls = "0".repeat(64),
    ];
    for (position, change) in (0..2).flat_map(|position| changes.map(|it| (position, it))) {
        let mut other = roster.clone();
        change(&mut other.sequencers[position]);
        seen.insert(fingerprint_of(&plan, &other));
    }
    assert_eq!(seen.len(), 2 + 2 * changes.len());
}

#[test]
fn sequencers_that_do_not_form_a_pair_are_refused_and_bind_no_keys() {
    let organisations = Organisations::with_sequencers();
    organisations.add_sequencer("z");
    let refuses = |own: &str, sequencers: &[&str], code: &str, fragment: &str| {
        let error = organisations.join(own, &[&["a", "b", "c", "d"], sequencers].concat());
        let error = error.unwrap_err();
        assert!(error.code() == code && error.to_string().contains(fragment), "{error:?}");
        assert!(!organisations.dir(own).join("keys").join(CLUSTER_FILE).exists());
    };
    refuses("a", &["x"], "member-sequencers", "describe 1: org-x.example/s");
    refuses("x", &["x", "y", "z"], "member-sequencers", "describe 3");
    refuses("x", &["x", "x"], "config-duplicate-name", "org-x.example/s");
    refuses("z", &["x", "y"], "member-not-listed", "z/keys");
    refuses("x", &[], "member-not-listed", "x/keys");
    let [a, x, y] = ["a", "x", "y"].map(|name| organisations.member_file(name));
    for (field, value, code, fragment) in [
        ("name", Some(&a["name"]), "config-duplicate-name", "org-a.example/r0"),
        ("address", Some(&"A.example:7600".into()), "config-duplicate-address", ":7600"),
        ("address", Some(&x["address"]), "config-duplicate-address", "x.example:7600"),
        ("seal", Some(&x["seal"]), "config-duplicate-key", "s0 and the seal key of s1"),
        ("seal", Some(&a["vote"]), "config-duplicate-key", "members[0].vote"),
        ("tls", Some(&a["tls"]), "config-duplicate-key", "members[0].tls"),
        ("tls", Some(&x["seal"]), "config-duplicate-key", "layer2_sequencers[1].tls"),
        ("tls", Some(&y["seal"]), "member-file", "seal and tls are the same key"),
        ("seal", Some(&"00".into()), "member-file", "y/member.toml: seal = "),
        ("seal", None, "member-file", "missing field `seal`"),
        ("port", Some(&65_400.into()), "member-file", "port = 65400"),
        ("made_ms", Some(&(1_i64 << 49).into()), "member-clock", "y/member.toml"),
    ] {
        let mut changed = y.clone();
        changed.remove(field);
        changed.extend(value.map(|value| (field.to_owned(), value.clone())));
        fs::write(organisations.dir("y").join(MEMBER_FILE), changed.to_string()).unwrap();
        refuses("x", &["x", "y"], code, fragment);
    }
    fs::remove_file(organisations.dir("z").join("keys/seal.key")).unwrap();
    refuses("z", &["x", "z"], "key-missing", "seal.key");
}

#[test]
fn an_instance_that_the_operator_runs_is_refused_with_sequencers() {
    let organisations = Organisations::with_sequencers();
    for name in ["a", "x"] {
        let service = "http://127.0.0.1:900{i}".to_owned();
        let plan = ClusterPlan { service, ..organisations.plan(name) };
        let error = join(&plan, &organisations.files(&SIX)).unwrap_err().to_string();
        assert!(error.contains("layer 2 requires a service in the binary"), "{error}");
    }
}

#[test]
fn a_sequencer_can_repeat_the_command_or_follow_the_advice_after_a_typo() {
    let organisations = Organisations::with_sequencers();
    let typo = ClusterPlan { name: "shpo.example".to_owned(), ..organisations.plan("x") };
    join(&typo, &organisations.files(&SIX)).unwrap();
    let advice = organisations.join("x", &SIX).unwrap_err().to_string();
    assert!(advice.contains("this sequencer") && !advice.contains("replica"), "{advice}");
    let (listed, _) = advice.split_once("again: ").unwrap().1.split_once(". ").unwrap();
    listed.split(", ").for_each(|name| fs::remove_file(organisations.dir("x").join(name)).unwrap());
    let [x, a] = ["x", "a"].map(|name| organisations.join(name, &SIX).unwrap());
    assert_eq!(x.fingerprint, a.fingerprint);
    fs::remove_file(&x.config).unwrap();
    organisations.join("x", &SIX).unwrap();
    SequencerConfig::load(&x.config).unwrap().load_keys().unwrap();
}

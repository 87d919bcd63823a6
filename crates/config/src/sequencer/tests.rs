use super::*;
use crate::{
    ClusterPlan,
    init::ProgramSetup,
    init_with_layer2, join,
    joint::tests::{Organisations, SIX, program, save_as_utf16},
};
use quorate_rollup::rules::LayerRules;
use std::fs;

const DEV_FILE: &str = "member = 1\npolicy = '../policy.txt'\nkey = 'client.key'\ndata = 'data'\n\
    service = 'kv'\ngateway = '0.0.0.0:7405'\nlink = '127.0.0.1:7605'\npeer = '127.0.0.1:7604'\n\
    replicas = ['http://127.0.0.1:7400']\nsynced = true\n";

/// Creates a cluster as `quorate dev --layer2` does, and returns the `sequencer.toml` of s1.
fn dev_cluster(plan: &ClusterPlan) -> PathBuf {
    let layer2 = ["s0", "s1"].map(|name| {
        let key = SecretKey::generate(Role::Client).unwrap();
        fs::create_dir_all(plan.dir.join(name).join("data")).unwrap();
        key.create(&plan.dir.join(name).join("client.key")).unwrap();
        format!("{name} {}", key.public())
    });
    init_with_layer2(plan, &layer2).unwrap();
    let path = plan.dir.join("s1/sequencer.toml");
    fs::write(&path, DEV_FILE).unwrap();
    if plan.program.is_some() {
        edit(&path, "service = 'program'\nprogram_of = '../r0/quorate.toml'");
    }
    path
}

/// Sets up all six folders with a changed plan, and returns the `quorate.toml` of s1.
fn joint_cluster(organisations: &Organisations, change: impl Fn(&mut ClusterPlan)) -> PathBuf {
    for name in SIX {
        let mut plan = organisations.plan(name);
        change(&mut plan);
        join(&plan, &organisations.files(&SIX)).unwrap();
    }
    organisations.dir("y").join("quorate.toml")
}

/// Sets the keys of `changes` in a file, and removes those that are set to `'-'`.
fn edit(path: &Path, changes: &str) {
    fn merge(table: &mut toml::Table, changes: toml::Table) {
        for (key, value) in changes {
            match (table.get_mut(&key), value) {
                (Some(toml::Value::Table(inner)), toml::Value::Table(new)) => merge(inner, new),
                (_, value) if value.as_str() == Some("-") => drop(table.remove(&key)),
                (_, value) => drop(table.insert(key, value)),
            }
        }
    }
    let mut table = fs::read_to_string(path).unwrap().parse().unwrap();
    merge(&mut table, changes.parse().unwrap());
    fs::write(path, table.to_string()).unwrap();
}

/// Checks that each change to the file gives an error with this code and this fragment.
fn assert_refused(
    path: &Path,
    load: impl Fn(&Path) -> Result<(), ConfigError>,
    cases: &[(&str, &str, &str)],
) {
    let original = fs::read(path).unwrap();
    for (changes, code, fragment) in cases {
        edit(path, changes);
        let error = load(path).expect_err(changes);
        assert!(
            error.code() == *code && error.to_string().contains(fragment),
            "{changes}: {error:?}"
        );
        fs::write(path, &original).unwrap();
    }
    load(path).unwrap();
}

fn load_with_keys(path: &Path) -> Result<(), ConfigError> {
    SequencerConfig::load(path)?.load_keys().map(drop)
}

fn load_replica(path: &Path) -> Result<(), ConfigError> {
    Config::load(path).map(drop)
}

#[test]
fn a_sequencer_of_organisations_agrees_with_the_replicas() {
    let organisations = Organisations::with_sequencers();
    let path = joint_cluster(&organisations, |_| {});
    let config = SequencerConfig::load(&path).unwrap();
    let replica = Config::load(&organisations.dir("b").join("quorate.toml")).unwrap();
    assert_eq!((config.me, config.committee), (1, replica.committee()));
    assert_eq!(config.policy.text(), replica.policy().text());
    assert_eq!(config.shared, SharedSettings::from_config(replica.file()));
    assert_eq!(config.gateway_config.public_urls, replica.public_urls());
    assert_eq!(config.gateway_config.limits, replica.file().limits);
    assert_eq!(config.replicas, ReplicaSource::Links(replica.replica_links()));
    let link = LinkPeer { address: "c.example:7600".into(), key: replica.members()[2].keys.tls };
    assert_eq!(replica.replica_links()[2], link);
    let keys = replica.sequencer_keys();
    assert_eq!(
        config.peer.clone().unwrap(),
        LinkPeer { address: "x.example:7600".into(), key: keys[0] }
    );
    let (seal, tls) = config.load_keys().unwrap();
    assert_eq!((seal.public(), tls.public()), (replica.layer2()[1].key, keys[1]));
    let listen = [config.gateway, config.operations.unwrap(), config.link].map(|it| it.to_string());
    assert_eq!(listen, ["[::]:7400", "127.0.0.1:7500", "[::]:7600"]);
    assert!(config.synced && config.thresholds.is_default() && config.is_exposed());
    assert!(config.program.is_none() && !config.data.exists());
    let first = SequencerConfig::load(&organisations.dir("x").join("quorate.toml")).unwrap();
    assert_eq!(
        first.peer.clone().unwrap(),
        LinkPeer { address: "y.example:7600".into(), key: keys[1] }
    );
}

#[test]
fn a_sequencers_own_settings_apply() {
    let organisations = Organisations::with_sequencers();
    let path = joint_cluster(&organisations, |_| {});
    edit(&path, "synced = false\nthresholds.piece_records = 4\nlimits.streams_max = 7");
    edit(&path, "snapshots.install_lag = 9\ntls = { certificate = 'c.pem', key = 'k.pem' }");
    let config = SequencerConfig::load(&path).unwrap();
    assert!(!config.synced && !config.is_exposed());
    assert_eq!((config.thresholds.piece_records, config.install_lag), (4, 9));
    assert_eq!(config.gateway_config.limits.streams_max, 7);
    assert_eq!(config.tls.unwrap().key, organisations.dir("y").join("k.pem"));
}

#[test]
fn a_sequencer_of_organisations_runs_its_own_program_in_a_sandbox() {
    let organisations = Organisations::with_sequencers();
    let files = organisations.dir("app");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("shop.py"), "").unwrap();
    let (files, checkpoint_entries) = (Some(files), Some(50));
    let mut spec = ProgramSetup { checkpoint_entries, copies_files: true, ..program("./shop") };
    spec.version.files = files;
    let path = joint_cluster(&organisations, |plan| plan.program = Some(spec.clone()));
    edit(&path, "listen.operations = '127.0.0.1:7555'");
    let (config, dir) = (SequencerConfig::load(&path).unwrap(), organisations.dir("y"));
    assert_eq!(LayerRules::of(&config.policy).checkpoint_positions, Some(50));
    let SequencerProgram { plan, versions_of, .. } = config.program.unwrap();
    assert_eq!((plan.number, plan.home, versions_of), (5, dir.join("data/program"), None));
    assert_eq!(plan.agreed.unwrap().keys_dir, dir.join("keys"));
    assert!(
        plan.version.files.unwrap() == dir.join("program") && dir.join("program/shop.py").exists()
    );
    for closed in [dir.join("keys"), organisations.dir("x"), organisations.dir("a")] {
        assert!(plan.closed.contains(&closed), "{closed:?}");
    }
    let replica = Config::load(&organisations.dir("a").join("quorate.toml")).unwrap();
    let plan = replica.program().unwrap();
    assert!(plan.closed.contains(&dir) && plan.closed_ports.contains(&7555));
}

#[test]
fn each_mistake_in_a_sequencers_quorate_toml_has_its_code() {
    let organisations = Organisations::with_sequencers();
    let path = joint_cluster(&organisations, |_| {});
    let cases = [
        ("sequencer = 2", "config-out-of-bounds", "sequencer = 2"),
        ("sequencer = 0", "sequencer-key", "seal.key as sequencer 0"),
        ("sequencer = '-'", "config-syntax", "missing field `replica`, or `sequencer`"),
        ("replica = 0", "config-value", "either `replica` or `sequencer`"),
        ("sequencer = '-'\nreplica = 0", "sequencer-config", "configures a replica"),
        ("layer2_sequencers = '-'", "config-value", "[[layer2_sequencers]]"),
        ("layer2_rules = '-'", "config-policy-differs", "`layer2_rules` is not set here"),
        ("layer2_rules = 99", "config-out-of-bounds", "layer2_rules"),
        ("thresholds.piece_records = 0", "sequencer-config", "thresholds.piece_records is 0"),
        ("thresholds.pieces = 1", "config-syntax", "pieces"),
        ("limits.body_bytes_max = 33554433", "config-out-of-bounds", "33554432"),
        ("name = 'other.example'", "config-policy-differs", "policy.txt"),
        ("keys = 'none'", "key-missing", "none/seal.key"),
    ];
    assert_refused(&path, load_with_keys, &cases);
    let [theirs, ours] = ["x", "y"].map(|name| organisations.dir(name).join("keys/tls.key"));
    fs::rename(theirs, ours).unwrap();
    let error = load_with_keys(&path).unwrap_err();
    assert!(error.code() == "sequencer-key" && error.to_string().contains("[1].tls"), "{error}");
}

#[test]
fn a_replica_refuses_the_keys_and_the_files_of_a_sequencer() {
    let organisations = Organisations::with_sequencers();
    let joint = joint_cluster(&organisations, |_| {});
    let dev = dev_cluster(&ClusterPlan::example(&organisations.dir("dev")));
    let renamed = dev.with_file_name("quorate.toml");
    fs::copy(&dev, &renamed).unwrap();
    for path in [joint, dev, renamed] {
        assert!(SequencerConfig::is_sequencer_file(&path));
        assert_eq!(load_replica(&path).unwrap_err().code(), "config-is-sequencer");
    }
    for other in ["a/quorate.toml", "x/member.toml", "a/policy.txt", "a/keys", "none"] {
        assert!(!SequencerConfig::is_sequencer_file(&organisations.dir(other)), "{other}");
    }
    let table = "layer2_sequencers = [{ name = 's', address = 's:1', gateway = '', tls = '' }]";
    let cases = [
        ("synced = true", "config-value", "only in a sequencer's file"),
        ("thresholds = {}", "config-value", "only in a sequencer's file"),
        ("layer2 = '-'", "config-value", "requires `layer2`"),
        (table, "config-value", "one table for each sequencer"),
    ];
    assert_refused(&organisations.dir("a").join("quorate.toml"), load_replica, &cases);
}

#[test]
fn a_sequencer_toml_yields_the_same_kind_of_configuration() {
    let folder = tempfile::tempdir().unwrap();
    let plan = ClusterPlan::example(folder.path());
    let config = SequencerConfig::load(&dev_cluster(&plan)).unwrap();
    let replica = Config::load(&plan.dir.join("r0/quorate.toml")).unwrap();
    assert_eq!((config.me, config.committee), (1, replica.committee()));
    let keys = replica.sequencer_keys();
    assert_eq!(
        config.peer.clone().unwrap(),
        LinkPeer { address: "127.0.0.1:7604".into(), key: keys[0] }
    );
    let (seal, tls) = config.load_keys().unwrap();
    assert_eq!([seal.public(), tls.public(), replica.layer2()[1].key], [keys[1]; 3]);
    assert_eq!(config.replicas, ReplicaSource::Gateways(vec!["http://127.0.0.1:7400".into()]));
    assert!(config.operations.is_none() && !config.is_exposed());
    assert_eq!((config.keys, config.data), (plan.dir.join("s1"), plan.dir.join("s1/data")));
    assert_eq!(config.shared.text(), "service = \"kv\"\n");
    let gateway = config.gateway_config;
    assert_eq!(gateway.aliases, ["0.0.0.0:7405", "localhost:7405", "dev.localhost:7405"]);
    assert_eq!((gateway.limits.body_bytes_max, gateway.check()), (32 << 20, Ok(())));
}

#[test]
fn a_sequencer_toml_borrows_the_program_of_a_replica() {
    let folder = tempfile::tempdir().unwrap();
    let example = ClusterPlan::example(&folder.path().canonicalize().unwrap());
    let cluster = ClusterPlan { program: Some(program("./shop")), ..example };
    let (path, dir) = (dev_cluster(&cluster), &cluster.dir);
    let config = SequencerConfig::load(&path).unwrap();
    assert_eq!(config.shared.text(), "service = \"http\"\n");
    let SequencerProgram { plan, versions_of, .. } = config.program.unwrap();
    assert_eq!((plan.number, plan.home), (5, dir.join("s1/program")));
    assert_eq!(versions_of, Some(dir.join("r0/data/program")));
    assert_eq!(plan.agreed.unwrap().keys_dir, dir.join("r0/keys"));
    for closed in ["s1/client.key", "s1/data", "r0/keys", "r1"] {
        assert!(plan.closed.contains(&dir.join(closed)), "{closed}");
    }
    dev_cluster(&ClusterPlan { dir: dir.join("other"), ..cluster.clone() });
    let cases = [
        ("program_of = '../other/r0/quorate.toml'", "sequencer-config", "for this chain"),
        ("program_of = '../policy.txt'", "config-syntax", "policy.txt: "),
        ("program_of = 'none'", "config-unreadable", "s1/none"),
        ("key = 'none'", "key-missing", "s1/none"),
    ];
    assert_refused(&path, load_with_keys, &cases);
}

#[test]
fn each_mistake_in_a_sequencer_toml_has_its_code() {
    let folder = tempfile::tempdir().unwrap();
    let path = dev_cluster(&ClusterPlan::example(folder.path()));
    let cases = [
        ("member = '-'", "sequencer-config", "missing field `member`"),
        ("port = 1", "sequencer-config", "unknown field `port`"),
        ("member = 0", "sequencer-key", "client.key as sequencer 0"),
        ("member = 2", "sequencer-key", "client.key as sequencer 2"),
        ("data = 'dta'", "sequencer-config", "s1/dta that `data` names does not exist"),
        ("policy = 'none'", "policy-file", "s1/none"),
        ("replicas = []", "sequencer-config", "`replicas` is empty"),
        ("replicas = ['ftp://a']", "url-scheme", "ftp"),
        ("thresholds.batch_bytes = 0", "sequencer-config", "thresholds.batch_bytes is 0"),
    ];
    assert_refused(&path, load_with_keys, &cases);
    fs::remove_dir(path.with_file_name("data")).unwrap();
    assert!(load_with_keys(&path).unwrap_err().hint().unwrap().contains("lost its disk"));
    fs::write(&path, DEV_FILE.replace("'kv'", "'kv")).unwrap();
    assert!(SequencerConfig::is_sequencer_file(&path));
    assert_eq!(load_with_keys(&path).unwrap_err().code(), "sequencer-config");
}

#[test]
fn files_that_an_editor_saved_again_give_the_same_configuration() {
    let organisations = Organisations::with_sequencers();
    let dev = dev_cluster(&ClusterPlan::example(&organisations.dir("dev")));
    let joint = joint_cluster(&organisations, |_| {});
    for (path, policy) in [(&dev, "../policy.txt"), (&joint, "policy.txt")] {
        edit(path, "thresholds.piece_records = 4");
        let shown = || format!("{:?}", SequencerConfig::load(path).unwrap());
        let (clean, text) = (shown(), fs::read_to_string(path).unwrap());
        fs::write(path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        assert_eq!(shown(), clean);
        fs::write(path, text).unwrap();
        save_as_utf16(path);
        save_as_utf16(&path.with_file_name(policy));
        assert!(SequencerConfig::is_sequencer_file(path) && shown() == clean);
    }
    assert_eq!(SequencerFile::kept_thresholds(&dev).unwrap().piece_records, 4);
}

#[test]
fn a_file_is_rewritten_only_if_that_loses_no_thresholds() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sequencer.toml");
    assert_eq!(SequencerFile::kept_thresholds(&path), Ok(Thresholds::default()));
    fs::write(&path, "member = ").unwrap();
    assert_eq!(SequencerFile::kept_thresholds(&path), Ok(Thresholds::default()));
    for mistake in [&b"[thresholds]\npieces = 4\n"[..], b"# caf\xe9\n[thresholds]\n"] {
        fs::write(&path, [DEV_FILE.as_bytes(), mistake].concat()).unwrap();
        assert!(SequencerFile::kept_thresholds(&path).is_err());
    }
}

#[test]
fn a_chain_of_quorate_dev_keeps_its_policy_its_urls_and_its_body_limit() {
    let folder = tempfile::tempdir().unwrap();
    let plan = ClusterPlan::example(folder.path());
    dev_cluster(&plan);
    let path = plan.dir.join("r0/quorate.toml");
    let config = Config::load(&path).unwrap();
    assert!(!config.policy().text().contains("# quorate-layer2-"));
    assert!(!SharedSettings::from_config(config.file()).text().contains("layer2_"));
    assert!(config.public_urls().iter().any(|url| url.port() == "7405"));
    edit(&path, "public_urls = '-'");
    let config = Config::load(&path).unwrap();
    assert!(config.public_urls().iter().all(|url| !["7404", "7405"].contains(&url.port())));
    assert_eq!(config.file().limits.body_bytes_max, 32 << 20);
    edit(&path, "limits = '-'");
    assert_eq!(Config::load(&path).unwrap().file().limits.body_bytes_max, 8 << 20);
}

#[test]
fn checkpoints_are_fixed_when_a_chain_with_layer_2_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let create = |name: &str, checkpoint_entries| {
        let program = Some(ProgramSetup { checkpoint_entries, ..program("./shop") });
        let plan = ClusterPlan { program, ..ClusterPlan::example(&folder.path().join(name)) };
        dev_cluster(&plan);
        plan.dir.join("r0/quorate.toml")
    };
    let (with, without) = (create("with", Some(50)), create("without", None));
    let code = "config-policy-differs";
    let cases = [
        ("copy.checkpoint_entries = 60", code, "is 60 here, but 50 in the chain's policy"),
        ("copy.checkpoint_entries = '-'", code, "is not set here, but 50"),
    ];
    let dump = format!("copy.agree = ['folder', 'edition-4', 'dump-{}']", "0".repeat(64));
    assert_refused(&with, load_replica, &[(&dump, "config-value", "neither --dump nor --with")]);
    assert_refused(&with, load_replica, &cases);
    let added = "`copy.checkpoint_entries` is 60 here, but not set";
    assert_refused(&without, load_replica, &[("copy.checkpoint_entries = 60", code, added)]);
    // Without a policy file, only the digest in the log shows the change.
    let genesis = Config::load(&without).unwrap().policy().digest();
    edit(&without, "policy = '-'\ncopy.checkpoint_entries = 60");
    let error = Config::load(&without).unwrap().check_genesis(&genesis).unwrap_err();
    assert!(error.to_string().contains(added), "{error}");
}

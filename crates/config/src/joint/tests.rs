mod layer2;

pub(crate) use layer2::SIX;

use super::*;
use crate::{AnswerRules, init::ProgramSetup};
use quorate_protocol::EngineKind;
use quorate_version::Change;
use std::{collections::BTreeSet, os::unix::fs::PermissionsExt as _};

/// Four organisations, each with its own folder.
pub(crate) struct Organisations {
    folder: tempfile::TempDir,
}

impl Organisations {
    pub(crate) fn empty() -> Self {
        Self { folder: tempfile::tempdir().unwrap() }
    }

    fn new() -> Self {
        let organisations = Self::empty();
        for name in ["d", "a", "c", "b"] {
            new_member(&organisations.member(name)).unwrap();
        }
        organisations
    }

    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn member(&self, name: &str) -> NewMember {
        NewMember {
            name: format!("org-{name}.example/r0"),
            host: format!("{name}.example"),
            port: 7400,
            site: None,
            group: None,
            gateway: None,
            address: None,
            dir: self.dir(name),
        }
    }

    pub(crate) fn files(&self, names: &[&str]) -> Vec<PathBuf> {
        names.iter().map(|name| self.dir(name).join(MEMBER_FILE)).collect()
    }

    pub(crate) fn plan(&self, name: &str) -> ClusterPlan {
        ClusterPlan {
            replicas: 0,
            dir: self.dir(name),
            engine: EngineKind::Pbft,
            service: "kv".to_owned(),
            program: None,
            port: 0,
            hosts: Vec::new(),
            name: "shop.example".to_owned(),
            answers: AnswerRules::default(),
            sites: Default::default(),
            groups: Default::default(),
            has_aggregates: false,
            outbox: None,
        }
    }

    pub(crate) fn join(&self, name: &str, files: &[&str]) -> Result<JoinedCluster, InitError> {
        join(&self.plan(name), &self.files(files))
    }

    fn roster(&self, names: &[&str]) -> Roster {
        Roster::read(&self.files(names), since_epoch() + CLOCK_SKEW_MAX).unwrap()
    }
}

fn fingerprint_of(plan: &ClusterPlan, roster: &Roster) -> String {
    let (_, agreement) = derive_config(plan, roster, MemberRole::Replica(ReplicaId(0)));
    fingerprint(&sha256(agreement.as_bytes()))
}

#[test]
fn all_members_get_the_same_cluster_for_any_file_order_and_encoding() {
    let organisations = Organisations::new();
    let a = organisations.join("a", &["a", "b", "c", "d"]).unwrap();
    let saved = std::fs::read_to_string(organisations.dir("c").join(MEMBER_FILE)).unwrap();
    let encoded = format!("\u{feff}{}\r\n", saved.replace('\n', "\r\n"));
    std::fs::write(organisations.dir("c").join(MEMBER_FILE), encoded).unwrap();
    let saved = format!(
        "\u{feff}{}",
        std::fs::read_to_string(organisations.dir("d").join(MEMBER_FILE)).unwrap()
    );
    let encoded: Vec<_> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(organisations.dir("d").join(MEMBER_FILE), encoded).unwrap();
    let b = organisations.join("b", &["d", "c", "b", "a"]).unwrap();
    assert_eq!(a.fingerprint, b.fingerprint);
    assert_eq!([a.role, b.role], [0, 1].map(|id| MemberRole::Replica(ReplicaId(id))));
    let read = |path: &Path| std::fs::read_to_string(path).unwrap();
    assert_eq!(read(&a.policy), read(&b.policy));
    let (a, b) = (Config::load(&a.config).unwrap(), Config::load(&b.config).unwrap());
    assert_eq!((a.chain(), a.file().genesis_ms), (b.chain(), b.file().genesis_ms));
    assert_eq!(a.members().len(), 4);
    assert!(!organisations.dir("a").join("data").exists(), "old keys would get an empty vote log");
}

pub(crate) fn program(run: &str) -> ProgramSetup {
    ProgramSetup::of_line(run)
}

#[test]
fn the_fingerprint_covers_every_setting_and_can_be_read_aloud() {
    let organisations = Organisations::new();
    let members = organisations.roster(&["a", "b", "c", "d"]);
    let plan = organisations.plan("a");
    let mut seen = BTreeSet::from([fingerprint_of(&plan, &members)]);
    for other in [
        ClusterPlan { name: "shop.test".to_owned(), ..plan.clone() },
        ClusterPlan { service: "cart".to_owned(), ..plan.clone() },
        ClusterPlan { engine: EngineKind::DqPbft, ..plan.clone() },
        ClusterPlan { program: Some(program("flask run")), ..plan.clone() },
        ClusterPlan { program: Some(program("flask run --debug")), ..plan.clone() },
        ClusterPlan {
            answers: AnswerRules { canonical_json: true, ..plan.answers.clone() },
            ..plan.clone()
        },
    ] {
        assert!(seen.insert(fingerprint_of(&other, &members)), "{other:?}");
    }
    let changes: [fn(&mut PublicMember); 5] = [
        |member| member.made_ms += 1,
        |member| member.address = "x.example:1".to_owned(),
        |member| member.gateway = "https://x.example".to_owned(),
        |member| member.vote = "0".repeat(64),
        |member| member.share = "0".repeat(64),
    ];
    for change in changes {
        let mut other = members.clone();
        change(&mut other.replicas[3]);
        assert!(seen.insert(fingerprint_of(&plan, &other)), "{:?}", other.replicas[3]);
    }
    for fingerprint in seen {
        let groups: Vec<_> = fingerprint.split(' ').collect();
        assert!(groups.len() == 10 && groups.iter().all(|group| group.len() == 5));
    }
    let mut one = Digest::ZERO;
    one.0[31] = 1;
    one.0[29] = 2;
    assert!(fingerprint(&one).starts_with("31073 00001 00000"), "{}", fingerprint(&one));
}

#[test]
fn keys_serve_one_cluster_and_the_same_command_can_be_repeated() {
    let organisations = Organisations::new();
    let first = organisations.join("a", &["a", "b", "c", "d"]).unwrap();
    std::fs::remove_file(&first.config).unwrap();
    assert_eq!(
        organisations.join("a", &["d", "b", "c", "a"]).unwrap().fingerprint,
        first.fingerprint
    );
    assert!(first.config.exists());
    let plan = ClusterPlan { service: "cart".to_owned(), ..organisations.plan("a") };
    let error = join(&plan, &organisations.files(&["a", "b", "c", "d"])).unwrap_err();
    assert_eq!(error.code(), "member-used");
    assert!(error.to_string().contains("`service` is \"kv\", not \"cart\""), "{error}");
    let fifth = new_member(&organisations.member("e")).unwrap();
    let files = [organisations.files(&["a", "b", "c"]), vec![fifth]].concat();
    assert_eq!(join(&organisations.plan("a"), &files).unwrap_err().code(), "member-used");
}

#[test]
fn the_advice_after_a_typo_works_and_is_not_given_for_keys_that_have_voted() {
    let (organisations, names) = (Organisations::new(), ["a", "b", "c", "d"]);
    let typo = ClusterPlan { name: "shpo.example".to_owned(), ..organisations.plan("a") };
    join(&typo, &organisations.files(&names)).unwrap();
    let advice = organisations.join("a", &names).unwrap_err().to_string();
    let (listed, _) = advice.split_once("again: ").unwrap().1.split_once(". ").unwrap();
    listed.split(", ").for_each(|name| fs::remove_file(organisations.dir("a").join(name)).unwrap());
    let [a, b] = ["a", "b"].map(|name| organisations.join(name, &names).unwrap());
    assert_eq!(a.fingerprint, b.fingerprint);
    fs::write(organisations.dir("a").join("keys").join(VOTED_FILE), "").unwrap();
    let advice = join(&typo, &organisations.files(&names)).unwrap_err().to_string();
    assert!(advice.contains("member new") && !advice.contains("move these"), "{advice}");
}

#[test]
fn keys_are_created_once_and_stay_private() {
    let organisations = Organisations::new();
    assert_eq!(new_member(&organisations.member("a")).unwrap_err().code(), "init-exists");
    let mode = |path: PathBuf| path.metadata().unwrap().permissions().mode() & 0o777;
    for key in ["vote", "cosign", "log", "tls", "share"] {
        assert_eq!(mode(organisations.dir("a").join(format!("keys/{key}.key"))), 0o600);
    }
    let public = std::fs::read_to_string(organisations.dir("a").join(MEMBER_FILE)).unwrap();
    let secrets = Secrets::read(&organisations.dir("a").join("keys")).unwrap();
    let share: String = secrets.share.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(!public.contains(&share) && public.contains(&secrets.share.hash().to_string()));
}

#[test]
fn invalid_member_files_are_refused_with_a_specific_error() {
    let organisations = Organisations::new();
    let code = |names: &[&str]| organisations.join("a", names).unwrap_err().code();
    assert_eq!(code(&["b", "c", "d"]), "member-not-listed");
    assert_eq!(code(&["a", "b", "c", "c"]), "config-duplicate-name");
    assert_eq!(code(&["a", "b", "c", "none"]), "member-file");
    let file = organisations.dir("d").join(MEMBER_FILE);
    let original = std::fs::read_to_string(&file).unwrap();
    let time_line = original.lines().find(|line| line.starts_with("made_ms")).unwrap();
    std::fs::write(&file, original.replace(time_line, "made_ms = 9000000000000")).unwrap();
    assert_eq!(code(&["a", "b", "c", "d"]), "member-clock");
    std::fs::write(&file, original.replace("d.example:7600", "d.example")).unwrap();
    let error = organisations.join("a", &["a", "b", "c", "d"]).unwrap_err().to_string();
    assert!(error.contains("d/member.toml") && error.contains("address"), "{error}");
    assert!(
        !organisations.dir("a").join("keys").join(CLUSTER_FILE).exists(),
        "the keys are still unused"
    );
}

/// Saves a file again as Windows Notepad does: UTF-16 with a BOM, and CRLF.
pub(crate) fn save_as_utf16(path: &Path) {
    let text = format!("\u{feff}{}", fs::read_to_string(path).unwrap().replace('\n', "\r\n"));
    fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
}

/// Returns member files of release 0.8.0.
fn released_roster() -> Roster {
    let replica = |i: u16| {
        let [vote, cosign, log, tls, share] = [1, 2, 3, 4, 5].map(|n| format!("{i}{n}").repeat(32));
        let (name, made_ms) = (format!("org-{i}.example/r0"), 1_760_000_000_000 + u64::from(i));
        let (address, gateway) = (format!("{i}.example:7600"), format!("https://{i}.example:7400"));
        PublicMember {
            site: None,
            group: None,
            name,
            made_ms,
            request_rules: Some(1),
            hardening: Some(2),
            aggregate: None,
            counter_identity: None,
            edition: Some(4),
            port: 7400,
            address,
            gateway,
            vote,
            cosign,
            log,
            tls,
            share,
        }
    };
    Roster { replicas: (0..4).map(replica).collect(), sequencers: Vec::new() }
}

#[test]
fn a_chain_gets_the_newest_edition_of_its_member_files_unless_the_option_names_one() {
    let mut replicas = released_roster().replicas;
    let program = ProgramSetup::default();
    assert_eq!(program_rules(&program, &replicas).edition, 4);
    replicas[2].edition = Some(5);
    assert_eq!(program_rules(&program, &replicas).edition, 5);
    let mut asked = program;
    asked.version.edition = Some(4);
    assert_eq!(program_rules(&asked, &replicas).edition, 4);
}

#[test]
fn a_member_file_with_older_rules_founds_no_chain() {
    let organisations = Organisations { folder: tempfile::tempdir().unwrap() };
    let names = ["a", "b", "c", "d"];
    for name in names {
        new_member(&organisations.member(name)).unwrap();
    }
    let file = organisations.dir("d").join(MEMBER_FILE);
    let original = fs::read_to_string(&file).unwrap();
    let edition = format!("edition = {}", Profile::NEWEST.edition);
    for (line, older) in
        [("hardening = 2", "hardening = 1"), ("request_rules = 1", ""), (&edition, "edition = 3")]
    {
        fs::write(&file, original.replace(line, older)).unwrap();
        let error = organisations.join("a", &names).unwrap_err().to_string();
        assert!(error.contains("d/member.toml") && error.contains("member new"), "{error}");
    }
}

/// An organisation that repeats `init` with a newer release must get the same chain.
#[test]
fn the_fingerprint_of_a_cluster_without_sequencers_never_changes() {
    let roster = released_roster();
    let fingerprint = fingerprint_of(&ClusterPlan::example(Path::new("/")), &roster);
    assert_eq!(fingerprint, "82188 97531 21332 24313 94259 25605 28410 25523 71420 51156");
}

#[test]
fn members_are_numbered_site_after_site_whatever_their_names() {
    let organisations = Organisations { folder: tempfile::tempdir().unwrap() };
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    for (name, site) in names.iter().zip(["us", "eu", "asia", "US", "EU", "Asia"].iter().cycle()) {
        new_member(&NewMember { site: Some(site.to_string()), ..organisations.member(name) })
            .unwrap();
    }
    let joined = |name, members: &[&str]| {
        let plan = ClusterPlan { engine: EngineKind::Steward, ..organisations.plan(name) };
        join(&plan, &organisations.files(members))
    };
    let error = joined("a", &names[..11]).unwrap_err().to_string();
    assert!(error.contains("asia has 3, eu has 4, us has 4"), "{error}");
    let [a, c] = ["a", "c"].map(|name| joined(name, &names).unwrap());
    assert_eq!([a.role, c.role], [8, 0].map(|id| MemberRole::Replica(ReplicaId(id))));
    assert_eq!(a.fingerprint, c.fingerprint);
    assert_eq!(Config::load(&a.config).unwrap().policy().site_names(), ["asia", "eu", "us"]);
}

#[test]
fn the_members_of_all_groups_get_one_fingerprint_and_prefer_their_own_gateways() {
    let organisations = Organisations { folder: tempfile::tempdir().unwrap() };
    let names = ["a0", "b0", "c0", "d0", "b1", "c1", "d1", "dd1"];
    for name in names {
        let group = Some(format!("G{}", &name[name.len() - 1..]));
        new_member(&NewMember {
            name: format!("{}.example/{name}", &name[..1]),
            group,
            ..organisations.member(name)
        })
        .unwrap();
    }
    let joined =
        |name, members: &[&str]| join(&organisations.plan(name), &organisations.files(members));
    for (count, reason) in [(4, "one owner"), (7, "group g1")] {
        assert!(joined("a0", &names[..count]).unwrap_err().to_string().contains(reason));
    }
    let [a, c] = ["a0", "c1"].map(|name| joined(name, &names).unwrap());
    assert_eq!((&a.fingerprint, c.group), (&c.fingerprint, Some(("g1".to_owned(), ReplicaId(1)))));
    assert_eq!(a.warnings, ["d.example has 2 replicas in g1, of which only 1 may be faulty"]);
    let [a, c] = [a.config, c.config].map(|it| Config::load(&it).unwrap());
    assert_eq!(a.pinned_policy(), c.pinned_policy());
    assert_eq!(c.file().groups.as_ref().unwrap().gateways["g0"][0], "https://c0.example:7400");
}

#[test]
fn a_new_gateway_waits_longer_than_its_program_may_take() {
    let settle = Some([quorate_version::Mechanism::Settle].into());
    for (call_ms, mechanisms, certify_ms) in [
        (100, None, 10_000),
        (15_000, None, 20_000),
        (15_000, settle, 65_000),
        (600_000, None, 600_000),
    ] {
        let call_timeout_ms = Some(call_ms);
        let mut program = ProgramSetup { call_timeout_ms, ..ProgramSetup::default() };
        program.version.rules.mechanisms = Option::map_or(mechanisms, Change::Keep, Change::Set);
        let program = Some(program);
        let plan = ClusterPlan { program, ..ClusterPlan::example(Path::new("/")) };
        let (file, _) = derive_config(&plan, &released_roster(), MemberRole::Replica(ReplicaId(0)));
        let written: ConfigFile = toml::from_str(&crate::init::config_text(&file)).unwrap();
        assert_eq!(written.limits.certify_timeout_ms, certify_ms);
    }
}

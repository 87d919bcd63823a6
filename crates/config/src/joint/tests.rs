use super::*;
use crate::{AnswerRules, init::ProgramChoice};
use std::{collections::BTreeSet, os::unix::fs::PermissionsExt as _};

/// Four organisations, each with its own folder.
struct Organisations {
    folder: tempfile::TempDir,
}

impl Organisations {
    fn new() -> Self {
        let organisations = Self { folder: tempfile::tempdir().unwrap() };
        for name in ["d", "a", "c", "b"] {
            new_member(&organisations.member(name)).unwrap();
        }
        organisations
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn member(&self, name: &str) -> NewMember {
        NewMember {
            name: format!("org-{name}.example/r0"),
            host: format!("{name}.example"),
            port: 7400,
            gateway: None,
            address: None,
            dir: self.dir(name),
        }
    }

    fn files(&self, names: &[&str]) -> Vec<PathBuf> {
        names.iter().map(|name| self.dir(name).join(MEMBER)).collect()
    }

    fn plan(&self, name: &str) -> Plan {
        Plan {
            replicas: 0,
            dir: self.dir(name),
            engine: "pbft".to_owned(),
            service: "kv".to_owned(),
            program: None,
            port: 0,
            hosts: Vec::new(),
            name: "shop.example".to_owned(),
            answers: AnswerRules::default(),
        }
    }

    fn join(&self, name: &str, files: &[&str]) -> Result<Joined, InitError> {
        join(&self.plan(name), &self.files(files))
    }
}

#[test]
fn all_make_one_cluster_whatever_the_order_of_the_files_and_however_they_were_saved() {
    let all = Organisations::new();
    let a = all.join("a", &["a", "b", "c", "d"]).unwrap();
    let saved = std::fs::read_to_string(all.dir("c").join(MEMBER)).unwrap();
    let again = format!("\u{feff}{}\r\n", saved.replace('\n', "\r\n"));
    std::fs::write(all.dir("c").join(MEMBER), again).unwrap();
    let saved = format!("\u{feff}{}", std::fs::read_to_string(all.dir("d").join(MEMBER)).unwrap());
    let again: Vec<_> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(all.dir("d").join(MEMBER), again).unwrap();
    let b = all.join("b", &["d", "c", "b", "a"]).unwrap();
    assert_eq!(a.fingerprint, b.fingerprint);
    assert_eq!((a.replica, b.replica), (ReplicaId(0), ReplicaId(1)));
    let read = |path: &Path| std::fs::read_to_string(path).unwrap();
    assert_eq!(read(&a.policy), read(&b.policy));
    let (a, b) = (Config::load(&a.config).unwrap(), Config::load(&b.config).unwrap());
    assert_eq!((a.chain(), a.file().genesis_ms), (b.chain(), b.file().genesis_ms));
    assert_eq!(a.members().len(), 4);
    assert!(!all.dir("a").join("data").exists(), "old keys would get an empty vote log");
}

fn program(run: &str) -> ProgramChoice {
    ProgramChoice { run: run.to_owned(), ..ProgramChoice::default() }
}

#[test]
fn the_fingerprint_is_of_everything_and_can_be_read_aloud() {
    let all = Organisations::new();
    let members: Vec<_> = all
        .files(&["a", "b", "c", "d"])
        .iter()
        .map(|path| PublicMember::read(path, since_epoch() + CLOCK_SKEW_MAX).unwrap())
        .collect();
    let of = |plan: &Plan, members: &[PublicMember]| {
        spoken(&sha256(agree(plan, members, 0).1.as_bytes()))
    };
    let plan = all.plan("a");
    let mut seen = BTreeSet::from([of(&plan, &members)]);
    for other in [
        Plan { name: "shop.test".to_owned(), ..plan.clone() },
        Plan { service: "cart".to_owned(), ..plan.clone() },
        Plan { engine: "other".to_owned(), ..plan.clone() },
        Plan { program: Some(program("flask run")), ..plan.clone() },
        Plan { program: Some(program("flask run --debug")), ..plan.clone() },
        Plan {
            answers: AnswerRules { canonical_json: true, ..plan.answers.clone() },
            ..plan.clone()
        },
    ] {
        assert!(seen.insert(of(&other, &members)), "{other:?}");
    }
    let changes: [fn(&mut PublicMember); 5] = [
        |it| it.made_ms += 1,
        |it| it.address = "x.example:1".to_owned(),
        |it| it.gateway = "https://x.example".to_owned(),
        |it| it.vote = "0".repeat(64),
        |it| it.share = "0".repeat(64),
    ];
    for change in changes {
        let mut other = members.clone();
        change(&mut other[3]);
        assert!(seen.insert(of(&plan, &other)), "{:?}", other[3]);
    }
    for fingerprint in seen {
        let groups: Vec<_> = fingerprint.split(' ').collect();
        assert!(groups.len() == 10 && groups.iter().all(|group| group.len() == 5));
    }
    let mut one = Digest::ZERO;
    one.0[31] = 1;
    one.0[29] = 2;
    assert!(spoken(&one).starts_with("31073 00001 00000"), "{}", spoken(&one));
}

#[test]
fn a_member_file_serves_one_cluster_and_the_same_command_may_come_again() {
    let all = Organisations::new();
    let first = all.join("a", &["a", "b", "c", "d"]).unwrap();
    std::fs::remove_file(&first.config).unwrap();
    assert_eq!(all.join("a", &["d", "b", "c", "a"]).unwrap().fingerprint, first.fingerprint);
    assert!(first.config.exists());
    let plan = Plan { service: "cart".to_owned(), ..all.plan("a") };
    let refused = join(&plan, &all.files(&["a", "b", "c", "d"])).unwrap_err();
    assert_eq!(refused.code(), "member-used");
    assert!(refused.to_string().contains("`service` is \"kv\", not \"cart\""), "{refused}");
    let fifth = new_member(&all.member("e")).unwrap();
    let files = [all.files(&["a", "b", "c"]), vec![fifth]].concat();
    assert_eq!(join(&all.plan("a"), &files).unwrap_err().code(), "member-used");
}

#[test]
fn the_advice_after_a_typo_works_and_is_not_given_for_keys_that_have_voted() {
    let (all, names) = (Organisations::new(), ["a", "b", "c", "d"]);
    let typo = Plan { name: "shpo.example".to_owned(), ..all.plan("a") };
    join(&typo, &all.files(&names)).unwrap();
    let advice = all.join("a", &names).unwrap_err().to_string();
    let (listed, _) = advice.split_once("again: ").unwrap().1.split_once(". ").unwrap();
    listed.split(", ").for_each(|name| fs::remove_file(all.dir("a").join(name)).unwrap());
    let [a, b] = ["a", "b"].map(|name| all.join(name, &names).unwrap());
    assert_eq!(a.fingerprint, b.fingerprint);
    fs::write(all.dir("a").join("keys").join(VOTED_NOTE), "").unwrap();
    let advice = join(&typo, &all.files(&names)).unwrap_err().to_string();
    assert!(advice.contains("member new") && !advice.contains("move these"), "{advice}");
}

#[test]
fn keys_are_made_once_and_are_their_owners_alone() {
    let all = Organisations::new();
    assert_eq!(new_member(&all.member("a")).unwrap_err().code(), "init-exists");
    let mode = |path: PathBuf| path.metadata().unwrap().permissions().mode() & 0o777;
    for key in ["vote", "cosign", "log", "tls", "share"] {
        assert_eq!(mode(all.dir("a").join(format!("keys/{key}.key"))), 0o600);
    }
    let public = std::fs::read_to_string(all.dir("a").join(MEMBER)).unwrap();
    let secrets = Secrets::read(&all.dir("a").join("keys")).unwrap();
    let share: String = secrets.share.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(!public.contains(&share) && public.contains(&secrets.share.hash().to_string()));
}

#[test]
fn files_that_make_no_cluster_are_refused_by_name() {
    let all = Organisations::new();
    let code = |names: &[&str]| all.join("a", names).unwrap_err().code();
    assert_eq!(code(&["b", "c", "d"]), "member-not-listed");
    assert_eq!(code(&["a", "b", "c", "c"]), "config-duplicate-name");
    assert_eq!(code(&["a", "b", "c", "none"]), "member-file");
    let file = all.dir("d").join(MEMBER);
    let good = std::fs::read_to_string(&file).unwrap();
    let made = good.lines().find(|line| line.starts_with("made_ms")).unwrap();
    std::fs::write(&file, good.replace(made, "made_ms = 9000000000000")).unwrap();
    assert_eq!(code(&["a", "b", "c", "d"]), "member-clock");
    std::fs::write(&file, good.replace("d.example:7600", "d.example")).unwrap();
    let refused = all.join("a", &["a", "b", "c", "d"]).unwrap_err().to_string();
    assert!(refused.contains("d/member.toml") && refused.contains("address"), "{refused}");
    assert!(!all.dir("a").join("keys").join(CLUSTER).exists(), "nothing was used");
}

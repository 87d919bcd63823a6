//! Sets up a cluster among several organisations, so that no private key leaves its owner.
//!
//! Each organisation creates its keys and a public member file ([`new_member`]), and sends that
//! file to the others. Each then runs [`join`] with all files and the same settings, and gets the
//! same cluster and policy. Members are sorted by name, and the chain begins at the time of the
//! newest file. The agreed settings form one text. Its hash gives the chain's id, and the
//! fingerprint that the organisations compare.
//!
//! ```text
//! DIR/member.toml        the public member file; it holds no secrets
//! DIR/keys/              the private keys and share; they never leave the machine
//! DIR/keys/cluster.txt   the settings of the one cluster that the keys may serve
//! DIR/policy.txt, DIR/quorate.toml
//! ```
//!
//! `join` creates no vote log, because it may run again after a lost disk, and keys that have voted
//! must never get an empty one. The replicas decide together whether a start is the first
//! (`quorate_replica::bootstrap`).

mod public;

pub use public::PublicMember;

use crate::{
    config::{Config, ConfigFile, VOTED_FILE},
    init::{
        ClusterPlan, InitError, NewCluster, POLICY_FILE, PORT_STEP, PROGRAM_DIR, begin_staging,
        check_absent, commit_staging, config_file, config_text, copy_program, write_new,
    },
    secrets::Secrets,
    settings::{SettingDifference, SharedSettings},
};
use quorate_proof::sha256;
use quorate_system::clock::since_epoch;
use quorate_types::{Chain, Digest, ReplicaId};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The public file in an organisation's folder.
const MEMBER_FILE: &str = "member.toml";

/// The file in `keys/` that records which cluster the keys serve.
const CLUSTER_FILE: &str = "cluster.txt";

/// How far a member file's time may be ahead of the local clock. Requests have the same limit.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

/// The description of a member to create.
#[derive(Clone, Debug)]
pub struct NewMember {
    /// The name of its cosigner, for example `org-a.example/r0`.
    pub name: String,
    /// The host at which clients and the other replicas reach it.
    pub host: String,
    /// Its gateway's port. The operations listener adds 100, and the replica links add 200.
    pub port: u16,
    /// The URL of its gateway, if a front end makes it differ from `host` and `port`.
    pub gateway: Option<String>,
    /// The `HOST:PORT` of its replica links, if it differs from the default.
    pub address: Option<String>,
    /// Its folder.
    pub dir: PathBuf,
}

/// The reason why the member files do not form a cluster.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum JointSetupError {
    /// A member file is unreadable or invalid.
    #[error("the member file {}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The problem with the file.
        reason: String,
    },
    /// A member file's time is in the future.
    #[error(
        "the member file {} is dated {ahead_s} s in the future: check both machines' clocks",
        path.display()
    )]
    Clock {
        /// The file.
        path: PathBuf,
        /// How many seconds the file's time is ahead.
        ahead_s: u64,
    },
    /// No member file matches the keys in this folder.
    #[error(
        "no member file matches the keys in {}: also list this folder's own {MEMBER_FILE}",
        .0.display()
    )]
    NotListed(PathBuf),
    /// The keys already serve another cluster.
    #[error("the keys in {} serve a cluster in which {difference}; {advice}", path.display())]
    KeysInUse {
        /// The folder of the keys.
        path: PathBuf,
        /// The first setting that differs.
        difference: String,
        /// The steps that the operator can take.
        advice: String,
    },
}

impl JointSetupError {
    /// Returns the stable code for `quorate explain`.
    pub fn code(&self) -> &'static str {
        match self {
            Self::File { .. } => "member-file",
            Self::Clock { .. } => "member-clock",
            Self::NotListed(_) => "member-not-listed",
            Self::KeysInUse { .. } => "member-used",
        }
    }
}

/// One organisation's part of a cluster, as [`join`] created or found it.
#[derive(Clone, Debug)]
pub struct JoinedCluster {
    /// The fingerprint that all members compare: 166 bits of the agreed settings' hash, as ten
    /// groups of five digits.
    pub fingerprint: String,
    /// The replica that this organisation runs.
    pub replica: ReplicaId,
    /// The members' names, by replica id.
    pub members: Vec<String>,
    /// The policy file.
    pub policy: PathBuf,
    /// The configuration file.
    pub config: PathBuf,
    /// Whether the gateway listens beyond loopback, and so needs a certificate.
    pub exposed: bool,
}

/// Creates an organisation's keys and member file, and returns that file's path. It never
/// overwrites a file.
///
/// # Errors
/// [`InitError`]. A failed call leaves no files behind.
pub fn new_member(member: &NewMember) -> Result<PathBuf, InitError> {
    if member.port == 0 || member.port > u16::MAX - 2 * PORT_STEP {
        return Err(InitError::Ports { replicas: 1, port: member.port });
    }
    check_absent(&member.dir, ["keys", MEMBER_FILE, "quorate.toml"])?;
    let path = member.dir.join(MEMBER_FILE);
    let secrets = Secrets::generate()?;
    let public = PublicMember::new(member, &secrets, since_epoch());
    public.check(&path)?;
    let staging = begin_staging(&member.dir)?;
    secrets.save(&staging.path().join("keys"))?;
    write_new(&staging.path().join(MEMBER_FILE), &public.text())?;
    commit_staging(staging, &member.dir)?;
    Ok(path)
}

/// Creates an organisation's part of the cluster that the member files and the plan describe. It
/// ignores the plan's `replicas`, `port` and `hosts`. A repeated call creates only missing files.
pub fn join(plan: &ClusterPlan, files: &[PathBuf]) -> Result<JoinedCluster, InitError> {
    let mut members = files
        .iter()
        .map(|path| PublicMember::read(path, since_epoch() + CLOCK_SKEW_MAX))
        .collect::<Result<Vec<_>, _>>()?;
    members.sort_by(|a, b| (&a.name, &a.vote).cmp(&(&b.name, &b.vote)));
    let keys = plan.dir.join("keys");
    let secrets = Secrets::read(&keys)?;
    let own_index = members.iter().position(|member| member.matches_secrets(&secrets));
    let own_index = own_index.ok_or_else(|| JointSetupError::NotListed(keys.clone()))?;
    let (file, agreement) = derive_config(plan, &members, own_index);
    let config = Config::check(file.clone(), plan.dir.clone())?;
    let staging = begin_staging(&plan.dir)?;
    // Existing files come from an earlier run, and the operator may have edited them since.
    let is_missing = |name: &str| plan.dir.join(name).symlink_metadata().is_err();
    if is_missing(PROGRAM_DIR) {
        copy_program(plan, staging.path())?;
    }
    for (name, text) in
        [(POLICY_FILE, config.policy().text()), ("quorate.toml", &config_text(&file))]
    {
        if is_missing(name) {
            write_new(&staging.path().join(name), text)?;
        }
    }
    // This comes last, so that a run that fails does not bind the keys to its settings.
    bind_keys(plan, &keys, &agreement)?;
    commit_staging(staging, &plan.dir)?;
    Ok(JoinedCluster {
        fingerprint: fingerprint(&sha256(agreement.as_bytes())),
        replica: config.me(),
        members: members.iter().map(|member| member.name.clone()).collect(),
        policy: plan.dir.join(POLICY_FILE),
        config: plan.dir.join("quorate.toml"),
        exposed: config.is_exposed(),
    })
}

/// Returns this organisation's configuration, and the text of the settings that all members share.
fn derive_config(
    plan: &ClusterPlan,
    members: &[PublicMember],
    own_index: usize,
) -> (ConfigFile, String) {
    let numbered = || (0_u16..).zip(members);
    let mut cluster = NewCluster {
        chain: Chain::of(&Digest::ZERO),
        genesis_ms: members.iter().map(|member| member.made_ms).max().unwrap_or_default(),
        aliases: public::aliases(members, &plan.name),
        members: numbered().map(|(id, member)| member.to_entry(id, &plan.name)).collect(),
        bootstrap: true,
    };
    let me = u16::try_from(own_index).unwrap_or(u16::MAX);
    let (port, host) = members.get(own_index).map(|own| (own.port, own.host())).unwrap_or_default();
    let shared = SharedSettings::from_config(&config_file(plan, &cluster, me, port, &host));
    let run = plan.program.iter().map(|program| ("copy.run".to_owned(), program.run.clone()));
    let endpoints = numbered().flat_map(|(id, member)| member.setup_fields(id));
    let settings = shared.with(endpoints.chain(run));
    let agreement = settings.text();
    cluster.chain = Chain::of(&sha256(agreement.as_bytes()));
    (config_file(plan, &cluster, me, port, &host), agreement)
}

/// Records which cluster the keys serve, or checks that they already serve this one.
fn bind_keys(plan: &ClusterPlan, keys: &Path, agreement: &str) -> Result<(), InitError> {
    let path = keys.join(CLUSTER_FILE);
    let config = plan.dir.join("quorate.toml");
    let recorded = match fs::read_to_string(&path) {
        Ok(recorded) => recorded,
        // This configuration was not created by `join`.
        Err(_) if config.symlink_metadata().is_ok() => return Err(InitError::Exists(config)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return write_new(&path, agreement);
        }
        Err(source) => return Err(InitError::Write { path, source }),
    };
    let parse = |text| SharedSettings::parse(text).unwrap_or_default();
    // A newer member file also changes `genesis_ms`, so another difference explains more.
    let differences = parse(&recorded).differences(&parse(agreement));
    let specific = differences.iter().find(|entry| entry.field != "genesis_ms");
    let Some(SettingDifference { field, ours, theirs }) = specific.or(differences.first()) else {
        return Ok(());
    };
    let display = |value: &Option<String>| value.clone().unwrap_or("not set".to_owned());
    let difference = format!("`{field}` is {}, not {}", display(ours), display(theirs));
    let advice = advice(plan);
    Err(JointSetupError::KeysInUse { path: keys.to_owned(), difference, advice }.into())
}

/// Explains how to set up a different cluster. If the keys have never voted, it is enough to undo
/// the earlier run.
fn advice(plan: &ClusterPlan) -> String {
    if plan.dir.join("keys").join(VOTED_FILE).exists() {
        return "they have already voted in it. To rejoin it, repeat the earlier command. For a new \
                cluster, every member must run `quorate member new` in a new folder"
            .to_owned();
    }
    let names =
        ["keys/cluster.txt", "keys/common.key", "quorate.toml", POLICY_FILE, PROGRAM_DIR, "data"];
    let created: Vec<_> = names.into_iter().filter(|name| plan.dir.join(name).exists()).collect();
    format!(
        "if the earlier command had a mistake and this replica has never voted, on any machine, \
         stop it, move these out of {} and run this command again: {}. The member files stay valid",
        plan.dir.display(),
        created.join(", ")
    )
}

/// Formats a hash so that people can read it aloud: ten groups of five decimal digits.
fn fingerprint(digest: &Digest) -> String {
    const GROUP: u32 = 100_000;
    let mut number = digest.0;
    let mut groups = Vec::with_capacity(10);
    for _ in 0..10 {
        // Long division by `GROUP` leaves the next group as the remainder.
        let mut remainder = 0;
        for byte in &mut number {
            let value = remainder << 8 | u32::from(*byte);
            *byte = u8::try_from(value / GROUP).unwrap_or(u8::MAX);
            remainder = value % GROUP;
        }
        groups.push(format!("{remainder:05}"));
    }
    groups.join(" ")
}

#[cfg(test)]
mod tests;

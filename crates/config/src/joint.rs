//! Sets up a cluster among several organisations, so that no private key leaves its owner.
//!
//! Each organisation creates its keys and a public member file ([`new_member`] or
//! [`new_sequencer`]), and sends that file to the others. Each then runs [`join`] with all files
//! and the same settings, and gets the same cluster and policy. Replicas and sequencers are each
//! sorted by name, and the chain begins at the time of the newest file. The agreed settings form
//! one text. Its hash gives the chain's id, and the fingerprint that the organisations compare.
//!
//! ```text
//! DIR/member.toml        the public member file; it holds no secrets
//! DIR/keys/              the private keys and a replica's share; they never leave the machine
//! DIR/keys/cluster.txt   the settings of the one cluster that the keys may serve
//! DIR/policy.txt, DIR/quorate.toml
//! ```
//!
//! `join` creates no vote log, because it may run again after a lost disk, and keys that have voted
//! must never get an empty one. The replicas decide together whether a start is the first
//! (`quorate_replica::bootstrap`).

pub mod change;
mod contact;
pub mod late;
mod public;
mod public_sequencer;
mod roster;

pub use crate::joint_error::JointSetupError;
pub use public::PublicMember;

use crate::{
    config::{Config, ConfigFile, VOTED_FILE},
    init::{
        ClusterPlan, InitError, NewCluster, POLICY_FILE, PORT_STEP, PROGRAM_DIR, ProgramSetup,
        add_layer2, begin_staging, check_absent, commit_staging, config_file, config_text,
        copy_inputs, copy_names, copy_program, groups::Division, write_new,
    },
    member::{MEMBER_FILE, MemberFile},
    secrets::{SEAL_FILE, Secrets, SequencerSecrets},
    settings::{SettingDifference, SharedSettings},
};
use public_sequencer::PublicSequencer;
use quorate_crypto::KeyError;
use quorate_proof::sha256;
use quorate_system::clock::since_epoch;
use quorate_types::{Chain, Digest, ReplicaId};
use quorate_version::Profile;
use roster::Roster;
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The file in `keys/` that records which cluster the keys serve.
const CLUSTER_FILE: &str = "cluster.txt";

/// How far a member file's time may be ahead of the local clock. Requests have the same limit.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

/// The description of a member to create.
#[derive(Clone, Debug)]
pub struct NewMember {
    /// Its name, for example `org-a.example/r0`. A replica's cosigner has this name.
    pub name: String,
    /// A replica's site, for the engine `steward`.
    pub site: Option<String>,
    /// A replica's group, if the chain has groups.
    pub group: Option<String>,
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

/// What a member's folder runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MemberRole {
    /// The replica with this id.
    Replica(ReplicaId),
    /// The sequencer at this position in the policy.
    Sequencer(u8),
}

/// One organisation's part of a cluster, as [`join`] created or found it.
#[derive(Clone, Debug)]
pub struct JoinedCluster {
    /// The fingerprint that all members compare: 166 bits of the agreed settings' hash, as ten
    /// groups of five digits.
    pub fingerprint: String,
    /// The replica or sequencer that this folder runs.
    pub role: MemberRole,
    /// The replicas' names, by replica id.
    pub members: Vec<String>,
    /// The replicas' sites, by replica id. The list is empty if the engine has none.
    pub sites: Vec<String>,
    /// The replicas' short names, such as `r2` or `g1-r2`. With groups, these lists and `role`
    /// count through all of them.
    pub labels: Vec<String>,
    /// This replica's group and its id there, if the chain has groups.
    pub group: Option<(String, ReplicaId)>,
    /// What is unwise about these members.
    pub warnings: Vec<String>,
    /// The sequencers' names in their member files, in the policy's order.
    pub sequencers: Vec<String>,
    /// The policy file.
    pub policy: PathBuf,
    /// The configuration file.
    pub config: PathBuf,
    /// Whether the gateway listens beyond loopback, and so needs a certificate.
    pub exposed: bool,
}

/// Creates a replica's keys and member file, and returns that file's path. It never overwrites a
/// file.
///
/// # Errors
/// [`InitError`]. A failed call leaves no files behind.
pub fn new_member(member: &NewMember) -> Result<PathBuf, InitError> {
    let path = check_new(member)?;
    let secrets = Secrets::generate()?;
    let public = PublicMember::new(member, &secrets, since_epoch());
    public.check(&path)?;
    write_member(member, &public, |keys| secrets.save(keys))?;
    Ok(path)
}

/// Creates a sequencer's keys and member file, and returns that file's path. It never overwrites a
/// file.
///
/// # Errors
/// [`InitError`]. A failed call leaves no files behind.
pub fn new_sequencer(member: &NewMember) -> Result<PathBuf, InitError> {
    let path = check_new(member)?;
    let secrets = SequencerSecrets::generate()?;
    let public = PublicSequencer::new(member, &secrets, since_epoch());
    public.check(&path)?;
    write_member(member, &public, |keys| secrets.save(keys))?;
    Ok(path)
}

/// Checks a new member's port and folder, and returns the path of its member file.
fn check_new(member: &NewMember) -> Result<PathBuf, InitError> {
    if member.port == 0 || member.port > u16::MAX - 2 * PORT_STEP {
        return Err(InitError::Ports { replicas: 1, port: member.port });
    }
    check_absent(&member.dir, ["keys", MEMBER_FILE, "quorate.toml"])?;
    Ok(member.dir.join(MEMBER_FILE))
}

fn write_member(
    member: &NewMember,
    public: &impl serde::Serialize,
    save_keys: impl FnOnce(&Path) -> Result<(), KeyError>,
) -> Result<(), InitError> {
    let header = "# Send this file to the organisations that set up a cluster with you.\n\
                  # Nothing here is secret.\n";
    // Serialising these plain fields cannot fail. Every member would refuse an empty file.
    let text = format!("{header}{}", toml::to_string(public).unwrap_or_default());
    let staging = begin_staging(&member.dir)?;
    save_keys(&staging.path().join("keys"))?;
    write_new(&staging.path().join(MEMBER_FILE), &text)?;
    commit_staging(staging, &member.dir)
}

/// Creates an organisation's part of the cluster that the member files and the plan describe. It
/// ignores the plan's `replicas`, `port` and `hosts`. A repeated call creates only missing files.
pub fn join(plan: &ClusterPlan, files: &[PathBuf]) -> Result<JoinedCluster, InitError> {
    plan.check_sites()?;
    let roster = Roster::read(files, since_epoch() + CLOCK_SKEW_MAX)?;
    let keys = plan.dir.join("keys");
    let role = roster.role_of(&plan.dir)?;
    let division = Division::new(&plan.groups, roster.groups()?, plan.engine)?;
    if plan.has_aggregates {
        roster.replicas.iter().try_for_each(|it| it.aggregate_key().map(drop))?;
    }
    let (whole, agreement) = derive_config(plan, &roster, role);
    let (policy, file) = (division.policy(&whole, &plan.dir)?, division.narrow(&whole, &plan.dir)?);
    let config = Config::check_either(file.clone(), plan.dir.clone())?;
    let staging = begin_staging(&plan.dir)?;
    // Existing files come from an earlier run, and the operator may have edited them since.
    let is_missing = |name: &str| plan.dir.join(name).symlink_metadata().is_err();
    if config.program().is_some() {
        copy_inputs(plan, &plan.dir, staging.path())?;
    }
    if is_missing(PROGRAM_DIR) && config.policy().ordering_part().is_none() {
        copy_program(plan, staging.path())?;
    }
    for (name, text) in [(POLICY_FILE, policy.text()), ("quorate.toml", &config_text(&file))] {
        if is_missing(name) {
            write_new(&staging.path().join(name), text)?;
        }
    }
    // This comes last, so that a run that fails does not bind the keys to its settings.
    bind_keys(plan, &keys, &agreement)?;
    commit_staging(staging, &plan.dir)?;
    Ok(JoinedCluster {
        fingerprint: fingerprint(&sha256(agreement.as_bytes())),
        role,
        members: roster.replicas.iter().map(|replica| replica.name.clone()).collect(),
        sites: roster.replicas.iter().filter_map(|replica| replica.site.clone()).collect(),
        labels: whole.members.iter().map(|it| division.label(it.id)).collect(),
        group: file.groups.map(|it| (it.own, config.me())),
        warnings: roster.warnings(policy.origin().model),
        sequencers: roster.sequencers.iter().map(|sequencer| sequencer.name.clone()).collect(),
        policy: plan.dir.join(POLICY_FILE),
        config: plan.dir.join("quorate.toml"),
        exposed: config.is_exposed(),
    })
}

/// Returns this organisation's configuration, and the text of the settings that all members share.
fn derive_config(plan: &ClusterPlan, roster: &Roster, role: MemberRole) -> (ConfigFile, String) {
    let contacts: Vec<_> = roster.contacts().collect();
    let members = (0_u16..).zip(&roster.replicas).map(|(id, it)| MemberFile {
        aggregate: it.aggregate.clone().filter(|_| plan.has_aggregates),
        ..it.to_entry(id, &plan.name)
    });
    let cluster = NewCluster {
        chain: Chain::of(&Digest::ZERO),
        genesis_ms: contacts.iter().map(|(_, contact)| contact.made_ms).max().unwrap_or_default(),
        aliases: contact::aliases(contacts.iter().map(|(_, contact)| contact), &plan.name),
        members: members.collect(),
        bootstrap: true,
    };
    let own_index = match role {
        MemberRole::Replica(id) => id.position(),
        MemberRole::Sequencer(me) => roster.replicas.len() + usize::from(me),
    };
    let own = contacts.get(own_index).map(|(_, own)| (own.port, own.host()));
    let (port, host) = own.unwrap_or_default();
    let number = u16::try_from(own_index).unwrap_or(u16::MAX);
    let mut file = config_file(plan, &cluster, number, port, &host);
    if let Some(program) = &plan.program {
        file.instance.agree = program_rules(program, &roster.replicas).names();
    }
    if !roster.sequencers.is_empty() {
        add_sequencers(&mut file, &roster.sequencers);
    }
    if let MemberRole::Sequencer(me) = role {
        (file.replica, file.sequencer) = (None, Some(me));
    }
    let run =
        plan.program.iter().map(|program| ("copy.run".to_owned(), program.version.line.clone()));
    let body_rules = file.instance.replace.iter().map(ToString::to_string);
    let rules = file.instance.agree.iter().cloned().chain(body_rules).enumerate();
    let run = run.chain(rules.map(|(at, rule)| (format!("copy.agree[{at}]"), rule)));
    let endpoints = contacts.iter().flat_map(|(table, contact)| contact.setup_fields(table));
    let agreement = SharedSettings::from_config(&file)
        .with(endpoints.chain(run))
        .with(group_settings(plan, roster))
        .text();
    file.chain = Chain::of(&sha256(agreement.as_bytes())).to_string();
    (file, agreement)
}

/// Returns the rules that the options name. The default edition is the newest in the member files,
/// so that members get the same chain, whichever release they run.
fn program_rules(program: &ProgramSetup, replicas: &[PublicMember]) -> Profile {
    let newest = replicas.iter().filter_map(|member| member.edition).max();
    // The edition also decides which built-in script a name means.
    program.rules_in(newest.unwrap_or_default())
}

/// Returns what the members agree on about their groups.
fn group_settings(plan: &ClusterPlan, roster: &Roster) -> Vec<(String, String)> {
    let members = roster.replicas.iter().enumerate();
    let groups =
        members.filter_map(|(id, it)| Some((format!("members[{id}].group"), it.group.clone()?)));
    let shared = plan
        .groups
        .shared
        .iter()
        .enumerate()
        .map(|(at, it)| (format!("groups.shared[{at}]"), it.clone()));
    groups
        .chain(shared)
        .chain(plan.groups.by.clone().map(|it| ("groups.by".to_owned(), it)))
        .collect()
}

fn add_sequencers(file: &mut ConfigFile, sequencers: &[PublicSequencer]) {
    let keys = sequencers.iter().enumerate().map(|(i, it)| format!("s{i} {}", it.seal));
    let gateways = sequencers.iter().map(|it| it.gateway.trim_end_matches('/').to_owned());
    add_layer2(file, keys.collect(), gateways.collect());
    file.layer2_rules = Some(quorate_rollup::layer::VERSION);
    file.layer2_sequencers = sequencers.iter().map(PublicSequencer::to_table).collect();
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
    let (unused, secret) = match plan.dir.join("keys").join(SEAL_FILE).exists() {
        true => ("this sequencer has never answered a request", "keys/program.key"),
        false => ("this replica has never voted", "keys/common.key"),
    };
    let names = ["keys/cluster.txt", secret, "quorate.toml", POLICY_FILE, "data"];
    let names = names.into_iter().map(str::to_owned).chain(copy_names(plan.program.as_ref()));
    let created: Vec<_> = names.filter(|name| plan.dir.join(name).exists()).collect();
    format!(
        "if the earlier command had a mistake and {unused}, on any machine, stop it, move these \
         out of {} and run this command again: {}. The member files stay valid",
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
pub(crate) mod tests;

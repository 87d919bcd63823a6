//! Reads the member files of a cluster, and finds the member that a folder's keys belong to.

use super::{
    JointSetupError, MEMBER_FILE, MemberRole, PublicMember, contact::Contact,
    public_sequencer::PublicSequencer,
};
use crate::{
    config::ConfigError,
    init::InitError,
    member::organisation,
    secrets::{SEAL_FILE, Secrets, SequencerSecrets},
};
use quorate_proof::GroupId;
use quorate_types::{Committee, FaultModel, ReplicaId, plain_text};
use serde::de::DeserializeOwned;
use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    time::Duration,
};

const OTHER_RELEASE: &str = "its release gives a chain other rules than this one. For a new chain, \
    its owner upgrades and runs `quorate member new` again. To repair a folder of an existing \
    chain, repeat this command with the release that created the chain";

/// The maximum size of a member file.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// All members of a new cluster, sorted by group or site, and then by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    pub(super) replicas: Vec<PublicMember>,
    /// None, or two.
    pub(super) sequencers: Vec<PublicSequencer>,
}

impl Roster {
    /// Reads and checks member files, even if they were re-encoded in transit. Refuses a file that
    /// was created after `latest`.
    pub(super) fn read(files: &[PathBuf], latest: Duration) -> Result<Self, InitError> {
        let mut roster = Self::default();
        for path in files {
            let text = read_bounded(path)?;
            if is_sequencer(&text) {
                let sequencer: PublicSequencer = parse(path, &text)?;
                sequencer.check(path)?;
                sequencer.contact().check_time(path, latest)?;
                roster.sequencers.push(sequencer);
            } else {
                let replica: PublicMember = parse(path, &text)?;
                replica.check(path)?;
                replica.contact().check_time(path, latest)?;
                if !replica.can_found_chain() {
                    return Err(invalid(path, &OTHER_RELEASE).into());
                }
                roster.replicas.push(replica);
            }
        }
        roster.replicas.sort_by(|a, b| {
            (&a.group, &a.site, &a.name, &a.vote).cmp(&(&b.group, &b.site, &b.name, &b.vote))
        });
        roster.sequencers.sort_by(|a, b| a.name.cmp(&b.name));
        match &roster.sequencers[..] {
            [a, b] if a.name == b.name => Err(ConfigError::DuplicateName(a.name.clone()).into()),
            [] | [_, _] => Ok(roster),
            all => {
                let names = all.iter().map(|sequencer| sequencer.name.clone());
                Err(JointSetupError::Sequencers(names.collect()).into())
            }
        }
    }

    /// Reads the file of a replica that joins a running cluster. Its date does not matter.
    pub(super) fn read_replica(path: &Path) -> Result<PublicMember, InitError> {
        let text = read_bounded(path)?;
        if is_sequencer(&text) {
            return Err(invalid(path, &"it describes a sequencer, not a replica").into());
        }
        let replica: PublicMember = parse(path, &text)?;
        replica.check(path)?;
        Ok(replica)
    }

    /// Reads the file of a sequencer that joins a running cluster.
    pub(super) fn read_sequencer(path: &Path) -> Result<PublicSequencer, InitError> {
        let text = read_bounded(path)?;
        if !is_sequencer(&text) {
            return Err(
                invalid(path, &"it describes no sequencer; see `member new --sequencer`").into()
            );
        }
        let sequencer: PublicSequencer = parse(path, &text)?;
        sequencer.check(path)?;
        Ok(sequencer)
    }

    /// Returns each replica's group. The list is empty if none names one.
    pub(super) fn groups(&self) -> Result<Vec<GroupId>, ConfigError> {
        let groups: Vec<_> = self
            .replicas
            .iter()
            .filter_map(|it| it.group().transpose())
            .collect::<Result<_, _>>()?;
        match self.replicas.iter().find(|it| it.group.is_none() && !groups.is_empty()) {
            Some(PublicMember { name, .. }) => {
                Err(ConfigError::Groups(format!("{name} has no `group`, but other members have")))
            }
            None => Ok(groups),
        }
    }

    /// Names each organisation that has more replicas in a group than may be faulty.
    pub(super) fn warnings(&self, model: FaultModel) -> Vec<String> {
        let mut warnings = Vec::new();
        for group in self.replicas.chunk_by(|a, b| (&a.group, &a.site) == (&b.group, &b.site)) {
            let orders = group.iter().any(|it| matches!(it.group(), Ok(Some(GroupId::ORDER))));
            let model = if orders { FaultModel::Bft } else { model };
            let committee =
                u16::try_from(group.len()).ok().and_then(|n| Committee::new(n, model).ok());
            let f = committee.map_or(0, |it| it.f());
            for own in group.chunk_by(|a, b| organisation(&a.name) == organisation(&b.name)) {
                if let [PublicMember { name, group, site, .. }, ..] = own
                    && let Some(group) =
                        group.clone().or(site.as_ref().map(|it| format!("site {it}")))
                    && own.len() > f
                {
                    let (name, count) = (organisation(name), own.len());
                    warnings.push(format!(
                        "{name} has {count} replicas in {group}, of which only {f} may be faulty"
                    ));
                }
            }
        }
        warnings
    }

    /// Returns the role of the member whose keys are in the folder `dir`.
    pub(super) fn role_of(&self, dir: &Path) -> Result<MemberRole, InitError> {
        let keys = dir.join("keys");
        // The member file counts too, so that the error for a lost seal key names that key.
        let has_sequencer = keys.join(SEAL_FILE).exists()
            || read_bounded(&dir.join(MEMBER_FILE)).is_ok_and(|text| is_sequencer(&text));
        let role = if has_sequencer {
            let secrets = SequencerSecrets::read(&keys)?;
            let own = self.sequencers.iter().zip(0..).find(|(it, _)| it.matches_secrets(&secrets));
            own.map(|(_, position)| MemberRole::Sequencer(position))
        } else {
            let secrets = Secrets::read(&keys)?;
            let own = self.replicas.iter().zip(0..).find(|(it, _)| it.matches_secrets(&secrets));
            own.map(|(_, id)| MemberRole::Replica(ReplicaId(id)))
        };
        role.ok_or_else(|| JointSetupError::NotListed(keys).into())
    }

    /// Returns the replicas and then the sequencers, each with its table in `quorate.toml`.
    pub(super) fn contacts(&self) -> impl Iterator<Item = (String, Contact)> {
        let replicas = self.replicas.iter().enumerate();
        let sequencers = self.sequencers.iter().enumerate();
        let replicas = replicas.map(|(id, it)| (format!("members[{id}]"), it.contact()));
        replicas.chain(sequencers.map(|(i, it)| (format!("layer2_sequencers[{i}]"), it.contact())))
    }
}

/// Returns whether a member file is a sequencer's, even if it lacks the seal key.
fn is_sequencer(text: &str) -> bool {
    text.parse::<toml::Table>().is_ok_and(|table| {
        let has = |key: &str| table.contains_key(key);
        has("seal") || has("tls") && !["vote", "cosign", "log", "share"].into_iter().any(has)
    })
}

pub(super) fn read_bounded(path: &Path) -> Result<String, JointSetupError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| invalid(path, &error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(invalid(path, &format!("longer than {FILE_BYTES_MAX} bytes")));
    }
    plain_text(&bytes).map_err(|error| invalid(path, &error))
}

pub(super) fn parse<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, JointSetupError> {
    toml::from_str(text).map_err(|error| invalid(path, &error))
}

fn invalid(path: &Path, reason: &impl ToString) -> JointSetupError {
    let reason = reason.to_string().trim_end().to_owned();
    JointSetupError::File { path: path.to_owned(), reason }
}

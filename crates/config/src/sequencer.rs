//! Reads and checks a sequencer's configuration.
//!
//! `quorate init` writes a `quorate.toml` that has `sequencer` in place of `replica`. `quorate dev`
//! writes the shorter `sequencer.toml` ([`SequencerFile`]). Both yield a [`SequencerConfig`].

mod file;

pub use file::SequencerFile;

use crate::{
    config::{
        Config, ConfigError, ConfigFile, LinkPeer, epochs::MembershipConfig, folder_of, read_text,
    },
    kind::FileKind,
    member::parse_members,
    secrets::SEAL_FILE,
    settings::SharedSettings,
};
use quorate_crypto::{Role, SecretKey};
use quorate_gateway::{GatewayConfig, TlsFiles};
use quorate_host::{CallRules, program::ProgramPlan};
use quorate_proof::{Policy, PolicyChain, receipt::LayerSeats};
use quorate_replica::epochs::committee_of;
use quorate_rollup::thresholds::Thresholds;
use quorate_types::Committee;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

/// How a sequencer finds the replicas.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReplicaSource {
    /// Their links, by replica id.
    Links(Vec<LinkPeer>),
    /// The URLs of their gateways, which know the links.
    Gateways(Vec<String>),
}

/// The program of which a sequencer runs an instance.
#[derive(Clone, Debug)]
pub struct SequencerProgram {
    /// The plan for running the program's first version.
    pub plan: ProgramPlan,
    /// The rules for calling the instance.
    pub rules: CallRules,
    /// The program home of a replica on this machine. The sequencer copies deployed versions from
    /// the store beside it.
    pub versions_of: Option<PathBuf>,
}

/// A sequencer's validated configuration. All paths are absolute.
#[derive(Clone, Debug)]
pub struct SequencerConfig {
    /// Its position in `sequencers`.
    pub me: u8,
    /// The chain's first policy.
    pub policy: Policy,
    /// Its policies so far.
    pub policies: Arc<PolicyChain>,
    /// The sequencers of the newest one.
    pub sequencers: LayerSeats,
    /// The replicas' committee.
    pub committee: Committee,
    /// The file of the key that signs its seals.
    pub seal_key: PathBuf,
    /// The file of the key that authenticates its links. For a `sequencer.toml` it is `seal_key`.
    pub tls_key: PathBuf,
    /// The folder of its private keys.
    pub keys: PathBuf,
    /// The folder of its other data.
    pub data: PathBuf,
    /// The service's name, or `program`.
    pub service: String,
    /// The listen address for clients.
    pub gateway: SocketAddr,
    /// The listen address for operators. A `sequencer.toml` has none.
    pub operations: Option<SocketAddr>,
    /// The listen address for the other sequencer.
    pub link: SocketAddr,
    /// The other sequencer of the pair. A spare has none.
    pub peer: Option<LinkPeer>,
    /// The replicas.
    pub replicas: ReplicaSource,
    /// The gateway's certificate and key.
    pub tls: Option<TlsFiles>,
    /// The gateway's settings, except for `coverage`, which depends on the service.
    pub gateway_config: GatewayConfig,
    /// Whether responses wait until both sequencers have synced their disks.
    pub synced: bool,
    /// Its size limits.
    pub thresholds: Thresholds,
    /// The lag, in entries, at which it installs a snapshot.
    pub install_lag: u64,
    /// The shared settings. A `sequencer.toml` has only `service`.
    pub shared: SharedSettings,
    /// The program, if the service is one.
    pub program: Option<SequencerProgram>,
    /// The checked `quorate.toml`, if it has one.
    source: Option<Arc<Config>>,
}

impl SequencerConfig {
    /// Returns whether a file's keys are those of a sequencer's `quorate.toml` or of a
    /// `sequencer.toml`. The file need not be valid.
    pub fn is_sequencer_file(path: &Path) -> bool {
        read_text(path).is_ok_and(|text| FileKind::of(&text).is_sequencer())
    }

    /// Reads and checks a configuration file of either kind.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = read_text(path)?;
        match FileKind::of(&text) {
            FileKind::SequencerToml | FileKind::Unknown => SequencerFile::load(path)?.check(path),
            FileKind::Sequencer | FileKind::Replica => {
                let config = Config::check_either(ConfigFile::parse(&text)?, folder_of(path)?)?;
                Self::from_config(&config.in_newest_epoch()?)
            }
        }
    }

    /// Moves to the newest epoch of a verified chain.
    ///
    /// # Errors
    /// [`ConfigError`] if the chain does not fit this configuration.
    pub fn with_chain(&self, chain: PolicyChain) -> Result<Self, ConfigError> {
        if let Some(source) = &self.source {
            return Self::from_config(&Config::clone(source).with_chain(chain)?);
        }
        let Some(membership) = MembershipConfig::all(&chain)?.pop() else {
            return Ok(self.clone());
        };
        let links = parse_members(&membership.members)?
            .into_iter()
            .map(|it| LinkPeer { address: it.address, key: it.keys.tls });
        Ok(Self {
            committee: committee_of(chain.newest()).unwrap_or(self.committee),
            replicas: ReplicaSource::Links(links.collect()),
            policies: chain.into(),
            ..self.clone()
        })
    }

    /// The file in which it keeps the policy chain, from the first change of members on.
    #[must_use]
    pub fn chain_file(&self) -> PathBuf {
        self.data.join(quorate_ledger::policies::FILE)
    }

    /// Whether the newest policy has removed it.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.sequencers.removed.contains(&self.me)
    }

    pub(crate) fn from_config(config: &Config) -> Result<Self, ConfigError> {
        let file = config.file();
        let Some(me) = file.sequencer else {
            let message = "this file configures a replica, not a sequencer";
            return Err(ConfigError::Sequencer(message.to_owned()));
        };
        let (keys, peer) = (config.keys(), config.layer2_seats().peer_of(me));
        let program = config.program().cloned().zip(config.instance_rules());
        Ok(Self {
            me,
            policy: config.policies().first().clone(),
            policies: config.policies().clone(),
            sequencers: config.layer2_seats().clone(),
            source: Some(config.clone().into()),
            committee: config.committee(),
            seal_key: keys.join(SEAL_FILE),
            tls_key: keys.join(Role::Tls.file_name()),
            keys,
            data: config.data(),
            service: file.service.clone(),
            gateway: file.listen.gateway,
            operations: Some(file.listen.operations),
            link: file.listen.replica,
            peer: peer.and_then(|it| config.sequencer_links().get(usize::from(it)).cloned()),
            replicas: ReplicaSource::Links(config.replica_links()),
            tls: config.tls(),
            gateway_config: GatewayConfig {
                aliases: file.aliases.clone(),
                public_urls: config.public_urls().to_vec(),
                chain: config.rules(),
                requests: config.request_rules(),
                cors_origins: file.allowed_origins(),
                allows_local_pages: file.publishes_requests(),
                limits: file.limits.clone(),
                ..GatewayConfig::new(&file.name)
            },
            synced: file.synced.unwrap_or(true),
            thresholds: checked(file.thresholds.unwrap_or_default())?,
            install_lag: file.snapshots.install_lag,
            shared: SharedSettings::from_config(file),
            program: program.map(|(plan, rules)| SequencerProgram {
                plan,
                rules,
                versions_of: None,
            }),
        })
    }

    /// Reads the seal key and the TLS key, and checks that they are the ones that the others
    /// expect of this sequencer.
    pub fn load_keys(&self) -> Result<(SecretKey, SecretKey), ConfigError> {
        let read = |path: &Path, role| {
            SecretKey::read(path, role).map_err(|error| referenced(error.code(), &error))
        };
        let me = usize::from(self.me);
        let seal = read(&self.seal_key, Role::Client)?;
        if self.sequencers.all.get(me).map(|sequencer| sequencer.key) != Some(seal.public()) {
            return Err(not_in_policy(&self.seal_key, self.me));
        }
        if self.tls_key == self.seal_key {
            return Ok((seal.clone(), seal));
        }
        let tls = read(&self.tls_key, Role::Tls)?;
        if self.shared.sequencer_tls(me) != Some(tls.public()) {
            let path = self.tls_key.display();
            let message = format!("layer2_sequencers[{me}].tls does not name the key {path}");
            return Err(ConfigError::SequencerKey(message));
        }
        Ok((seal, tls))
    }

    /// Returns whether the gateway may show what only developers should see.
    pub fn publishes_requests(&self) -> bool {
        let is_local = self.policy.is_development() && self.gateway.ip().is_loopback();
        self.source.as_ref().map_or(is_local, |config| config.file().publishes_requests())
    }

    /// Returns whether the gateway serves plain HTTP beyond loopback. It is never true for a
    /// `sequencer.toml`, which cannot name a certificate.
    pub fn is_exposed(&self) -> bool {
        self.source.is_some() && self.tls.is_none() && !self.gateway.ip().is_loopback()
    }
}

fn checked(thresholds: Thresholds) -> Result<Thresholds, ConfigError> {
    thresholds.check().map_err(|error| ConfigError::Sequencer(error.to_string()))?;
    Ok(thresholds)
}

fn not_in_policy(key: &Path, me: u8) -> ConfigError {
    let key = key.display();
    ConfigError::SequencerKey(format!("the policy does not name the key {key} as sequencer {me}"))
}

fn referenced(code: &'static str, error: &impl ToString) -> ConfigError {
    ConfigError::Referenced { code, message: error.to_string() }
}

#[cfg(test)]
mod tests;

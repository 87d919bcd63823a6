//! Defines and checks `sequencer.toml`, which `quorate dev` writes for each sequencer.

use super::{ReplicaSource, SequencerConfig, SequencerProgram, checked, not_in_policy, referenced};
use crate::{
    config::{
        Config, ConfigError, LinkPeer, PROGRAM_SERVICE, SnapshotsTable, epochs::read_chain,
        folder_of, read_text, unreadable,
    },
    settings::SharedSettings,
};
use quorate_client::Url;
use quorate_gateway::{GatewayConfig, Limits};
use quorate_proof::{
    ChainRules, Policy, PolicyChain, RequestRules,
    receipt::{LayerMember, layer_members},
};
use quorate_replica::bodies::BODY_BYTES_MAX;
use quorate_rollup::thresholds::Thresholds;
use quorate_types::{Committee, plain_text};
use serde::{Deserialize, Serialize};
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The contents of `sequencer.toml`. Paths are relative to the file.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SequencerFile {
    /// Its position among the sequencers in the policy.
    #[serde(rename = "member")]
    pub number: u8,
    /// The chain's policy.
    pub policy: PathBuf,
    /// Its key file, which has the format of a client's key.
    pub key: PathBuf,
    /// The folder of its records.
    pub data: PathBuf,
    /// The service, which must match the replicas'.
    pub service: String,
    /// With `service = "program"`: the `quorate.toml` of a replica on this machine. The sequencer
    /// runs an instance of that replica's program, with the secret that all instances share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program_of: Option<PathBuf>,
    /// The address for clients.
    pub gateway: SocketAddr,
    /// The address at which it listens for the other sequencer.
    pub link: SocketAddr,
    /// The other sequencer's `link` address.
    pub peer: SocketAddr,
    /// The replicas' gateways.
    pub replicas: Vec<String>,
    /// Whether responses wait until both sequencers have synced their disks. Otherwise both have
    /// only written the request, which survives a crash but not a power failure at both.
    pub synced: bool,
    /// Size limits that are smaller than the defaults.
    #[serde(default, skip_serializing_if = "Thresholds::is_default")]
    pub thresholds: Thresholds,
}

impl SequencerFile {
    /// Reads the file, and makes its paths absolute.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut file: Self = toml::from_str(&read_text(path)?)
            .map_err(|error| ConfigError::Sequencer(error.to_string().trim_end().to_owned()))?;
        let own = [("policy", &file.policy), ("key", &file.key), ("data", &file.data)];
        for (field, value) in
            own.into_iter().chain(file.program_of.iter().map(|it| ("program_of", it)))
        {
            crate::config::paths::check_literal(field, value, &path.with_file_name(""))?;
        }
        file.thresholds.check().map_err(|error| ConfigError::Sequencer(error.to_string()))?;
        let folder = folder_of(path)?;
        for path in [&mut file.policy, &mut file.key, &mut file.data]
            .into_iter()
            .chain(&mut file.program_of)
        {
            *path = folder.join(&*path);
        }
        Ok(file)
    }

    /// Returns the thresholds that must survive when the file at `path` is written again. Only an
    /// operator writes them, so a mistake in a file that has them is an error.
    pub fn kept_thresholds(path: &Path) -> Result<Thresholds, ConfigError> {
        let bytes = fs::read(path).unwrap_or_default();
        let text = plain_text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into());
        match text.contains("thresholds") {
            true => Ok(Self::load(path)?.thresholds),
            false => Ok(Thresholds::default()),
        }
    }

    /// Returns the file's text.
    pub fn text(&self) -> Result<String, ConfigError> {
        toml::to_string(self).map_err(|error| ConfigError::Sequencer(error.to_string()))
    }

    /// Checks the file that was loaded from `path` against the files that it names.
    pub(super) fn check(self, path: &Path) -> Result<SequencerConfig, ConfigError> {
        let tree = quorate_client::read_chain(&self.policy)
            .map_err(|error| referenced(error.code(), &error))?;
        let (policy, mut chain) = (tree.root().clone(), tree.chains()[0].clone());
        let sequencers = self.sequencers(&policy)?;
        if !self.data.is_dir() {
            return Err(ConfigError::SequencerData(self.data));
        }
        self.check_replicas()?;
        let n = u16::try_from(policy.witnesses().len()).unwrap_or(u16::MAX);
        let committee = Committee::new(n, policy.origin().model).map_err(ConfigError::Quorum)?;
        let hosted = self.program_of.as_ref().map(|replica| self.program(path, replica, &policy));
        let (replica, program) = hosted.transpose()?.unzip();
        let public_urls = replica.iter().flat_map(|it| it.public_urls().to_vec()).collect();
        let snapshots = replica.map_or_else(SnapshotsTable::default, |it| it.file().snapshots);
        let service = if program.is_some() { PROGRAM_SERVICE } else { &self.service };
        let other = &sequencers[usize::from(1 - self.number)];
        let config = SequencerConfig {
            policies: PolicyChain::of(policy.clone())?.into(),
            source: None,
            me: self.number,
            committee,
            seal_key: self.key.clone(),
            tls_key: self.key.clone(),
            keys: folder_of(&self.key)?,
            service: service.to_owned(),
            gateway: self.gateway,
            operations: None,
            link: self.link,
            peer: Some(LinkPeer { address: self.peer.to_string(), key: other.key }),
            tls: None,
            gateway_config: GatewayConfig { public_urls, ..self.gateway_config(&policy) },
            synced: self.synced,
            thresholds: checked(self.thresholds)?,
            install_lag: snapshots.install_lag,
            shared: SharedSettings::from_service(service),
            replicas: ReplicaSource::Gateways(self.replicas),
            data: self.data,
            policy,
            sequencers: sequencers.into(),
            program,
        };
        if config.chain_file().exists() {
            chain.merge(&read_chain(&config.chain_file())?.chains()[0])?;
        }
        config.with_chain(chain)
    }

    /// Returns the policy's two sequencers, of which `member` is one.
    fn sequencers(&self, policy: &Policy) -> Result<Vec<LayerMember>, ConfigError> {
        let sequencers =
            layer_members(policy.text()).map_err(|error| referenced(error.code(), &error))?;
        match sequencers.len() {
            count if count <= usize::from(self.number) => {
                Err(not_in_policy(&self.key, self.number))
            }
            2 => Ok(sequencers),
            count => Err(ConfigError::Sequencer(format!(
                "the policy names {count} sequencers; this build supports exactly two"
            ))),
        }
    }

    fn check_replicas(&self) -> Result<(), ConfigError> {
        if self.replicas.is_empty() {
            let message = "`replicas` is empty; list the URLs of the replicas' gateways";
            return Err(ConfigError::Sequencer(message.to_owned()));
        }
        self.replicas.iter().try_for_each(|url| {
            Url::parse(url).map(drop).map_err(|error| referenced(error.code(), &error))
        })
    }

    /// Returns the configuration at `replica`, and its program as this sequencer runs it.
    fn program(
        &self,
        path: &Path,
        replica: &Path,
        policy: &Policy,
    ) -> Result<(Config, SequencerProgram), ConfigError> {
        let canonical = |path: &Path| path.canonicalize().map_err(|error| unreadable(path, &error));
        let config = Config::load(&canonical(replica)?).map_err(|error| match error {
            ConfigError::Unreadable { .. } => error,
            _ => referenced(error.code(), &format!("{}: {error}", replica.display())),
        })?;
        let home = canonical(path)?.with_file_name("program");
        let found = config.program_plan(home).zip(config.instance_rules());
        let Some((mut plan, rules)) =
            found.filter(|_| config.policies().first().text() == policy.text())
        else {
            let replica = replica.display();
            let message = format!("{replica} does not configure a program for this chain");
            return Err(ConfigError::Sequencer(message));
        };
        let number = config.committee().n() + usize::from(self.number);
        plan.number = u16::try_from(number).unwrap_or(u16::MAX);
        // A missing key is reported when the keys are loaded.
        let key = canonical(&self.key).unwrap_or_else(|_| self.key.clone());
        plan.closed.extend([key, canonical(&self.data)?]);
        plan.secret_folders.data.push(canonical(&self.data)?);
        let versions_of = config.program().map(|plan| plan.home.clone());
        Ok((config, SequencerProgram { plan, rules, versions_of }))
    }

    fn gateway_config(&self, policy: &Policy) -> GatewayConfig {
        let (name, port) = (&policy.origin().name, self.gateway.port());
        let limits = Limits::default();
        GatewayConfig {
            aliases: vec![
                self.gateway.to_string(),
                format!("localhost:{port}"),
                format!("{name}:{port}"),
            ],
            chain: ChainRules::of_policy(policy.text()).unwrap_or_default(),
            requests: RequestRules::of_policy(policy.text()),
            allows_local_pages: policy.is_development() && self.gateway.ip().is_loopback(),
            limits: Limits {
                in_flight_per_client_max: limits.in_flight_max,
                body_bytes_max: BODY_BYTES_MAX,
                ..limits
            },
            ..GatewayConfig::new(name)
        }
    }
}

//! `sequencer.toml`: the configuration of one sequencer.

use crate::Failure;
use quorate_rollup::thresholds::Thresholds;
use serde::{Deserialize, Serialize};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The contents of `sequencer.toml`. Paths are relative to the file.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SequencerFile {
    /// Its position among the sequencers in the policy.
    #[serde(rename = "member")]
    pub(crate) number: u8,
    /// The chain's policy.
    pub(crate) policy: PathBuf,
    /// Its key file, which has the format of a client's key.
    pub(crate) key: PathBuf,
    /// The folder of its records.
    pub(crate) data: PathBuf,
    /// The service, which must match the replicas'.
    pub(crate) service: String,
    /// With `service = "program"`: the `quorate.toml` of a replica on this machine. The sequencer
    /// runs an instance of that replica's program, with the secret that all instances share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) program_of: Option<PathBuf>,
    /// The address for clients.
    pub(crate) gateway: SocketAddr,
    /// The address at which it listens for the other sequencer.
    pub(crate) link: SocketAddr,
    /// The other sequencer's `link` address.
    pub(crate) peer: SocketAddr,
    /// The replicas' gateways.
    pub(crate) replicas: Vec<String>,
    /// Whether responses wait until both sequencers have synced their disks. Otherwise both have
    /// only written the request, which survives a crash but not a power failure at both.
    pub(crate) synced: bool,
    /// Size limits that are smaller than the defaults.
    #[serde(default, skip_serializing_if = "Thresholds::is_default")]
    pub(crate) thresholds: Thresholds,
}

impl SequencerFile {
    pub(crate) fn load(path: &Path) -> Result<Self, Failure> {
        let text = std::fs::read_to_string(path).map_err(|error| Failure::file(path, &error))?;
        let mut file: Self = toml::from_str(&text).map_err(|error| {
            let message = format!("{}: {}", path.display(), error.to_string().trim_end());
            Failure::usage("sequencer-config", message)
        })?;
        file.thresholds.check().map_err(|error| {
            Failure::usage("sequencer-config", format!("{}: {error}", path.display()))
        })?;
        let folder = path.parent().unwrap_or(Path::new("."));
        for path in [&mut file.policy, &mut file.key, &mut file.data]
            .into_iter()
            .chain(&mut file.program_of)
        {
            *path = folder.join(&*path);
        }
        Ok(file)
    }
}

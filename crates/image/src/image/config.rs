//! The configuration of an image. Builders write `null` for what they lack.

use crate::root::platform;
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use std::{collections::BTreeMap, fmt};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Platform {
    os: String,
    architecture: String,
    pub(super) variant: Option<String>,
}

impl Platform {
    pub(super) fn is_own(&self) -> bool {
        self.os == "linux" && self.architecture == platform()
    }

    /// Signatures and attestations look like images without a platform.
    pub(super) fn is_known(&self) -> bool {
        !["", "unknown"].contains(&self.architecture.as_str())
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.16}/{:.16}", self.os.escape_debug(), self.architecture.escape_debug())
    }
}

/// What an image says about itself.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ImageConfig {
    os: String,
    architecture: String,
    rootfs: Layers,
    /// What it says about its first process.
    #[serde(rename = "config", deserialize_with = "or_default")]
    pub process: Process,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Layers {
    #[serde(deserialize_with = "or_default")]
    diff_ids: Vec<String>,
}

/// How to run it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Process {
    #[serde(deserialize_with = "or_default")]
    pub(crate) entrypoint: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) cmd: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) env: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub working_dir: String,
    #[serde(deserialize_with = "or_default")]
    pub(crate) user: String,
    #[serde(deserialize_with = "or_default")]
    pub(crate) stop_signal: String,
    #[serde(deserialize_with = "or_default")]
    pub(crate) exposed_ports: BTreeMap<String, IgnoredAny>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) volumes: BTreeMap<String, IgnoredAny>,
}

fn or_default<'de, T: Default + Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl ImageConfig {
    pub(super) fn platform(&self) -> Platform {
        Platform { os: self.os.clone(), architecture: self.architecture.clone(), variant: None }
    }

    pub(super) fn layer_digests(&self) -> &[String] {
        &self.rootfs.diff_ids
    }
}

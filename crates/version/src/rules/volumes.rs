//! What a version adds to its image. Deployments inherit each part.

use super::user::AGREED_ID;
use crate::rules::change::ProfileChange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The folders on which the sandbox mounts its own.
pub const RESERVED_FOLDERS: [&str; 4] = ["dev", "proc", "quorate", "sys"];

const VOLUMES_MAX: usize = 32;
const VOLUME_BYTES_MAX: usize = 255;
const USER_BYTES_MAX: usize = 65;

/// The part of a profile that makes its root an image.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ImageRules {
    /// The port for requests, unless it is the one that the image exposes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The absolute paths of the folders that hold the state. In a request for a version,
    /// [`ProfileChange::NONE`] among them says that it may have none.
    pub volumes: BTreeSet<String>,
    /// The user of the first process, unless it is the image's. In a request for a version,
    /// [`ProfileChange::NONE`] returns to that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The host name that leads to it. In a request for a version, [`ProfileChange::NONE`] removes
    /// that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Returns a path from the root, without empty components.
pub fn plain(path: &str) -> String {
    let names = path.split('/').filter(|name| !["", "."].contains(name));
    format!("/{}", Vec::from_iter(names).join("/"))
}

/// Whether the sandbox puts its own files at this path, or all over it.
pub fn is_reserved(path: &str) -> bool {
    let first = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    first.is_empty() || RESERVED_FOLDERS.contains(&first)
}

pub(crate) fn check_user(user: &str) -> Result<(), String> {
    let is_plain =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_graphic());
    if user.len() > USER_BYTES_MAX || user.split(':').count() > 2 || !user.split(':').all(is_plain)
    {
        return Err("--user takes a name or an id, such as www-data, 33 or 33:33".to_owned());
    }
    Ok(())
}

impl ImageRules {
    /// Returns the complete rules of a version that follows one with the rules `last`.
    pub fn inheriting(mut self, last: Option<&Self>) -> Result<Self, String> {
        self.port = self.port.or(last.and_then(|last| last.port));
        let user = self.user.or(last.and_then(|last| last.user.clone()));
        self.user = user.filter(|user| user != ProfileChange::NONE);
        let name = self.name.or(last.and_then(|last| last.name.clone()));
        self.name = name.filter(|name| name != ProfileChange::NONE);
        let may_have_none = self.volumes.remove(ProfileChange::NONE) || last.is_some();
        self.volumes.extend(last.into_iter().flat_map(|last| last.volumes.clone()));
        if self.volumes.is_empty() && !may_have_none {
            return Err(
                "the image declares no volume, so each checkpoint would discard its data; \
                        name its data folder with --volume PATH, or pass --volume none"
                    .to_owned(),
            );
        }
        self.check().and(Ok(self))
    }

    /// Whether `--user 1000` keeps the account, the home and `HOME` that edition 3 has.
    pub fn has_agreed_user(&self) -> bool {
        self.user == Some(AGREED_ID.to_string())
    }

    /// Checks the volumes, the port and the user.
    pub fn check(&self) -> Result<(), String> {
        if self.volumes.len() > VOLUMES_MAX || self.port == Some(0) {
            return Err(format!("an image has at most {VOLUMES_MAX} volumes, and a port above 0"));
        }
        self.user.as_deref().into_iter().try_for_each(check_user)?;
        for path in &self.volumes {
            if is_reserved(path) {
                let reserved = RESERVED_FOLDERS.join(", /");
                return Err(format!("the volume {path:?} cannot be / or lie in /{reserved}"));
            }
            if *path != plain(path)
                || path.len() > VOLUME_BYTES_MAX
                || path.contains(char::is_control)
                || path.split('/').any(|name| name == "..")
            {
                return Err(format!(
                    "the volume {path:?} must be a plain path of at most {VOLUME_BYTES_MAX} bytes"
                ));
            }
        }
        Ok(())
    }
}

impl ImageRules {
    /// Returns the path that a value of `--volume` names.
    pub fn plain_volume(path: &str) -> Result<String, String> {
        if path.starts_with('/') && !path.contains(":/") {
            return Ok(plain(path));
        }
        Err(format!(
            "--volume takes a folder inside the image, such as /data, and not {path:?}; --files \
             supplies initial data"
        ))
    }
}

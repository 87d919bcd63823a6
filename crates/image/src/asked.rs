//! Finds the volumes that an image and the options ask for, and says where those may be a mistake.

use crate::{placing::place_volume, root::Image};
use quorate_system::lookup::{Found, Lookup as _};
use quorate_version::{
    ImageRules, ProfileChange,
    rules::volumes::{is_reserved, plain},
};
use std::{collections::BTreeSet, path::Path};

impl Image {
    /// Returns the rules that it and the options `--service-port` and `--volume` ask for.
    pub fn asked_rules(&self, port: Option<u16>, named: &[String]) -> Result<ImageRules, String> {
        let mut volumes = self.declared_volumes(named);
        for path in named {
            if path.eq_ignore_ascii_case(ProfileChange::NONE) {
                volumes.insert(ProfileChange::NONE.to_owned());
            } else {
                volumes.insert(ImageRules::plain_volume(path)?);
            }
        }
        Ok(ImageRules { port, volumes, ..ImageRules::default() })
    }

    /// Volumes such as `/dev/shm` hold no data.
    /// Returns all volumes that the image declares.
    #[must_use]
    pub fn all_declared(&self) -> BTreeSet<String> {
        let declared = self.config.process.volumes.keys().map(|path| plain(path));
        declared.filter(|path| !is_reserved(path)).collect()
    }

    /// Returns the volumes that the image declares, as far as they count beside the `named` ones.
    #[must_use]
    pub fn declared_volumes(&self, named: &[String]) -> BTreeSet<String> {
        let mut volumes = self.all_declared();
        volumes.retain(|path| self.why_left_out(path, named).is_none());
        volumes
    }

    /// Says why a declared volume is none here, although a container would take it.
    fn why_left_out(&self, path: &str, named: &[String]) -> Option<String> {
        let Ok(own) = place_volume(self.files(), path) else {
            return Some(
                "is no folder; if the program writes to it, name its folder with --volume".into(),
            );
        };
        let others = self.all_declared().into_iter().chain(named.iter().map(|path| plain(path)));
        let mut others = others.filter_map(|other| place_volume(self.files(), &other).ok());
        let outer = others.find(|other| {
            let is_linked_inside =
                own.target.starts_with(&other.target) && !own.name.starts_with(&other.name);
            // Of two names for one folder, the one without a link stays.
            is_linked_inside
                && own.name != own.target
                && (own.target != other.target || other.name == other.target)
        })?;
        Some(format!("leads into \"/{}\", which keeps its files", outer.name.display()))
    }

    /// Returns what an operator should know about the declared volumes, and about the `named` ones.
    #[must_use]
    pub fn doubts(&self, named: &[String]) -> Vec<String> {
        let mut doubts = Vec::new();
        for path in self.all_declared() {
            if let Some(reason) = self.why_left_out(&path, named) {
                doubts
                    .push(format!("the image's volume {path:?} is left out, because it {reason}"));
            }
        }
        for path in named.iter().filter(|path| path.starts_with('/') && self.lacks(path)) {
            let advice = if path.contains([':', ',']) {
                "each --volume takes one folder, without options"
            } else if Path::new(path).extension().is_some() {
                "a volume cannot be a file"
            } else {
                continue;
            };
            doubts
                .push(format!("the image lacks {path:?}, so that becomes a new folder; {advice}"));
        }
        doubts
    }

    /// Whether nothing is at an absolute path.
    #[must_use]
    pub fn lacks(&self, path: &str) -> bool {
        let resolved = self.files().resolve(Path::new(path));
        resolved.is_ok_and(|path| matches!(self.files().find(&path), Found::Nothing))
    }
}

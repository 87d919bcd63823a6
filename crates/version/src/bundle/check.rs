//! Checks a bundle, which may come from another organisation. Its names become paths.

use super::{Bundle, BundleContents, FileTree, Mount, Service};
use crate::rules::{
    further::FurtherImage,
    profile::Profile,
    volumes::{ImageRules, check_user},
};
use std::collections::BTreeSet;

/// The limits of one service. Its words and its variables travel in one argument each.
const TEXT_BYTES_MAX: usize = 32 << 10;
const MOUNTS_MAX: usize = 64;
const ALIASES_MAX: usize = 32;
const PORTS_MAX: usize = 64;

const HOST_NAME_BYTES_MAX: usize = 64;
const FILE_NAME_BYTES_MAX: usize = 255;

pub(super) fn too_large() -> String {
    format!(
        "the mounted files take more than {} MiB, or are more than {}; build them into an image",
        (Bundle::BYTES_MAX >> 20) / 4 * 3,
        Bundle::ENTRIES_MAX
    )
}

fn is_file_name(name: &str) -> bool {
    !["", ".", ".."].contains(&name)
        && name.len() <= FILE_NAME_BYTES_MAX
        && !name.contains(['/', '\0'])
}

impl Service {
    /// Returns its host name, if DNS can have that.
    pub fn dns_host_name(&self) -> Option<&String> {
        self.host_name.as_ref().filter(|name| FurtherImage::check_service_name(name).is_ok())
    }

    /// Checks its settings. An error quotes no variable's value and no command.
    pub fn check(&self) -> Result<(), String> {
        let mut names = [&self.name].into_iter().chain(&self.aliases);
        names.try_for_each(|name| FurtherImage::check_service_name(name))?;
        let fits_kernel = |name: &String| {
            (1..=HOST_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
        };
        if self.dns_host_name().is_none() && !self.host_name.iter().all(fits_kernel) {
            return Err(format!("`hostname` takes a line of at most {HOST_NAME_BYTES_MAX} bytes"));
        }
        self.user.iter().try_for_each(|user| check_user(user)).map_err(|_reason| {
            "`user` takes a name or an id, such as www-data, 33 or 33:33".to_owned()
        })?;
        let words = self.entrypoint.iter().chain(&self.command).flatten();
        check_texts("its command", words.chain(&self.working_folder).chain(&self.stop_signal))?;
        let variables = self.variables.iter().flat_map(|(name, value)| [name, value]);
        check_texts("its variables", variables)?;
        let is_invalid =
            |name: &String| name.is_empty() || name.contains('=') || name.starts_with("QUORATE_");
        if self.variables.keys().any(is_invalid) {
            return Err("a variable's name is empty, has `=`, or begins with QUORATE_".to_owned());
        }
        let ports = self.exposed.clone().unwrap_or_default();
        if self.mounts.len() > MOUNTS_MAX
            || self.aliases.len() > ALIASES_MAX
            || ports.len() > PORTS_MAX
            || ports.contains(&0)
        {
            return Err(format!(
                "a service has at most {MOUNTS_MAX} mounts, {ALIASES_MAX} names, and {PORTS_MAX} \
                 ports above 0"
            ));
        }
        self.protection.check(&self.mounts)?;
        self.mounts.iter().try_for_each(|(target, mount)| mount.check(target))
    }
}

fn check_texts<'a>(what: &str, texts: impl Iterator<Item = &'a String>) -> Result<(), String> {
    let all = Vec::from_iter(texts);
    if all.iter().any(|text| text.contains('\0')) {
        return Err(format!("there is a NUL character in {what}"));
    }
    if serde_json::json!(all).to_string().len() > TEXT_BYTES_MAX {
        let limit = TEXT_BYTES_MAX >> 10;
        return Err(format!("there are more than {limit} KiB in {what}; mount a file instead"));
    }
    Ok(())
}

impl Mount {
    /// Checks that it can be mounted at this path.
    pub fn check(&self, target: &str) -> Result<(), String> {
        let rules = ImageRules { volumes: [target.to_owned()].into(), ..ImageRules::default() };
        rules.check().map_err(|reason| reason.replace("the volume", "the mount at"))?;
        if self.volume().is_some_and(|name| !is_file_name(name) || name.contains(char::is_control))
        {
            return Err(format!("the volume at {target:?} needs a plain and shorter name"));
        }
        Ok(())
    }
}

impl FileTree {
    /// Returns how many entries it has, or `None` if one is too deep or has an invalid name.
    fn count(&self, depth: usize) -> Option<usize> {
        let Self::Folder(entries) = self else { return Some(1) };
        let counts = entries.iter().map(|(name, entry)| {
            (is_file_name(name) && depth < Bundle::DEPTH_MAX).then(|| entry.count(depth + 1))?
        });
        counts.chain([Some(1)]).sum()
    }
}

impl BundleContents {
    pub(super) fn check(&self) -> Result<(), String> {
        let names = BTreeSet::from_iter(self.services.iter().map(|service| &service.name));
        let count_max = FurtherImage::COUNT_MAX + 1;
        if names.len() != self.services.len() || !(1..=count_max).contains(&names.len()) {
            return Err(format!("it takes from 1 to {count_max} services, with different names"));
        }
        for service in &self.services {
            service.check().map_err(|reason| format!("{:?}: {reason}", service.name))?;
            let is_missing =
                |mount: &Mount| matches!(mount, Mount::Files(at) if *at >= self.files.len());
            if service.mounts.values().any(is_missing) {
                return Err(format!("{:?} mounts files that it lacks", service.name));
            }
        }
        match self.files.iter().map(|tree| tree.count(0)).sum::<Option<usize>>() {
            None => Err("a mounted file lies too deep, or has an invalid name".to_owned()),
            Some(count) if count > Bundle::ENTRIES_MAX => Err(too_large()),
            Some(_count) => Ok(()),
        }
    }
}

impl Bundle {
    /// Whether it has a host name that releases without edition 6 refuse.
    #[must_use]
    pub fn has_odd_host_name(&self) -> bool {
        self.contents.services.iter().any(|it| it.dns_host_name() != it.host_name.as_ref())
    }

    /// Checks that it has one service for each image of a version, in their order.
    pub fn check_names(&self, rules: &Profile) -> Result<(), String> {
        let program = rules.image.as_ref().and_then(|image| self.service(image.name.as_ref()?));
        let fits = program.is_some_and(|program| {
            let names = self.contents.services.iter().map(|service| &service.name);
            !program.job && names.filter(|name| **name != program.name).eq(&rules.further_names())
        });
        if fits { Ok(()) } else { Err("its services are not the version's images".to_owned()) }
    }
}

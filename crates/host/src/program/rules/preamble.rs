//! The line before a version's command line, which names the rules under which it runs.
//!
//! ```text
//! quorate-agree/1 || exit # {"folder":true}
//! node app.cjs
//! ```
//!
//! The rules belong to a version, because a policy cannot change. The line is part of the version's
//! hash. A release that does not know it hands it to the shell, which exits.
//!
//! Logs replay through everything that a program can notice. So each such change belongs to an
//! *edition*, and a released edition never changes.

use super::{
    dumps::{self, DumpRules},
    edition::{self, Basis, Behaviour},
    further::{self, FurtherImage},
    mechanism::AGREED_PORT,
};
use crate::{
    BodyRule,
    program::{ImageRules, Mechanism},
    text::parse_digest,
};
use quorate_types::Digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

const NAME: &str = "quorate-agree/";
const START: &str = "quorate-agree/1 || exit # ";
const OWN_PORT_PREFIX: &str = "own-port-";
const ROOT_PREFIX: &str = "root-";
const ENV_FILE_PREFIX: &str = "env-file-";
const IMAGE: &str = "image";
const SERVICE_PORT_PREFIX: &str = "service-port-";
const VOLUME_PREFIX: &str = "volume-";
const USER_PREFIX: &str = "user-";
const EDITION_PREFIX: &str = "edition-";

pub(crate) const AGREED_DESCRIPTORS: u64 = 16_384;

/// The rules of a version. The default is that of a version without a preamble.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Preamble {
    /// Whether checkpoints and deployments keep deletions, times, modes and hard links.
    pub folder: bool,
    /// Whether the version holds a copy of everything that its files link to.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub contained: bool,
    /// The edition of the agreed values. A deployment inherits it, and can only raise it.
    #[serde(skip_serializing_if = "is_zero")]
    pub edition: u8,
    /// How instances get equal surroundings. A deployment without them keeps the earlier ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mechanisms: Option<BTreeSet<Mechanism>>,
    /// What is replaced in response bodies. A deployment without rules keeps the earlier ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace: Option<Vec<BodyRule>>,
    /// The loopback ports that lead to the program's own servers even before those listen. A
    /// deployment without them keeps the earlier ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub own_ports: Option<BTreeSet<u16>>,
    /// The entries between checkpoints, or 0 for none. A deployment without it keeps the earlier
    /// value, and the configured one holds until a deployment has set it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint_entries: Option<u64>,
    /// The response headers that are dropped besides those of the policy, in lower case. A
    /// deployment without them keeps the earlier ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volatile: Option<BTreeSet<String>>,
    /// The SHA-256 of the archive that replaces the machine's files, in hex. A deployment without
    /// it keeps the earlier one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
    /// Makes `root` the ID of a container image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageRules>,
    /// The hash of the variables of `--env-file`, in hex. A deployment without it keeps the earlier
    /// ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env_file: Option<String>,
    /// The images that start before its own, in this order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<FurtherImage>,
    /// How its databases are dumped. A deployment keeps the scripts that it does not name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dump: Option<DumpRules>,
    /// Gives the same program another hash, so that deploying it is a checkpoint. Other deployments
    /// keep the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub again: Option<bool>,
}

fn is_zero(edition: &u8) -> bool {
    *edition == 0
}

/// A preamble names rules that this build does not know.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[error("this build does not know the rule `{0}` for programs")]
pub struct PreambleError(String);

impl Preamble {
    /// The rules that every new chain's program has.
    pub const NEWEST: Self = Self {
        folder: true,
        contained: true,
        edition: edition::NEWEST,
        mechanisms: None,
        replace: None,
        own_ports: None,
        checkpoint_entries: None,
        volatile: None,
        root: None,
        image: None,
        env_file: None,
        with: Vec::new(),
        dump: None,
        again: None,
    };

    /// The oldest edition that a new chain or a deployment may ask for: the previous release's.
    pub const OFFERED_EDITION_MIN: u8 = 4;

    /// The most [`Self::own_ports`].
    pub const OWN_PORTS_MAX: usize = 8;

    /// The value with which a deployment drops what it would inherit, such as its root.
    pub const NONE: &str = "none";

    /// Returns how the version's program is treated.
    pub(crate) fn behaviour(&self) -> Behaviour {
        let Self { edition, folder, .. } = *self;
        Behaviour::of(Basis { edition, folder, image: self.image.is_some() })
    }

    /// Returns the hash of the version's root.
    #[must_use]
    pub fn root_hash(&self) -> Option<Digest> {
        parse_digest(self.root.as_ref()?)
    }

    /// Returns the hash of the version's variables.
    #[must_use]
    pub fn env_file_hash(&self) -> Option<Digest> {
        parse_digest(self.env_file.as_ref()?)
    }

    /// Returns the hashes of the version's dump scripts.
    pub fn scripts(&self) -> impl Iterator<Item = Digest> {
        self.dump.iter().flat_map(DumpRules::hashes)
    }

    fn user(&self) -> Option<&str> {
        self.image.as_ref()?.user.as_deref()
    }

    /// Returns the first edition under which a version can have these inputs and this user.
    #[must_use]
    pub fn edition_min(&self) -> Option<u8> {
        if self.user().is_some_and(|user| user != Self::NONE)
            || self.scripts().next().is_some()
            || !self.with.is_empty()
            || self.has(Mechanism::Settle)
        {
            return Some(4);
        }
        if self.env_file_hash().is_some() || self.image.is_some() {
            return Some(3);
        }
        self.root_hash().and(Some(2))
    }

    /// Returns the rules with these names.
    pub fn of_names(names: &[String]) -> Result<Self, PreambleError> {
        let mut rules = Self::default();
        for name in names {
            match name.to_ascii_lowercase().as_str() {
                "folder" => rules.folder = true,
                "contained" => rules.contained = true,
                other if other.starts_with(EDITION_PREFIX) => {
                    let mut known = 1..=Self::NEWEST.edition;
                    let edition = known.find(|it| other == format!("{EDITION_PREFIX}{it}"));
                    rules.edition = edition.ok_or_else(|| PreambleError(name.clone()))?;
                }
                other if other.starts_with(ROOT_PREFIX) => {
                    rules.root = Some(other[ROOT_PREFIX.len()..].to_owned())
                }
                other if other.starts_with(ENV_FILE_PREFIX) => {
                    rules.env_file = Some(other[ENV_FILE_PREFIX.len()..].to_owned())
                }
                other if other.starts_with(dumps::PREFIX) => {
                    let dump = rules.dump.get_or_insert_default();
                    let added = dump.add_named(&other[dumps::PREFIX.len()..]);
                    added.ok_or_else(|| PreambleError(name.clone()))?;
                }
                other if other.starts_with(further::PREFIX) => {
                    let added =
                        FurtherImage::add_named(&mut rules.with, &name[further::PREFIX.len()..]);
                    added.ok_or_else(|| PreambleError(name.clone()))?;
                }
                IMAGE => _ = rules.image.get_or_insert_default(),
                other if other.starts_with(SERVICE_PORT_PREFIX) => {
                    let port = other[SERVICE_PORT_PREFIX.len()..].parse();
                    let port = port.map_err(|_| PreambleError(name.clone()))?;
                    rules.image.get_or_insert_default().port = Some(port);
                }
                // A path or a user keeps its letter case.
                other if other.starts_with(VOLUME_PREFIX) => {
                    let path = name[VOLUME_PREFIX.len()..].to_owned();
                    rules.image.get_or_insert_default().volumes.insert(path);
                }
                other if other.starts_with(USER_PREFIX) => {
                    let user = name[USER_PREFIX.len()..].to_owned();
                    rules.image.get_or_insert_default().user = Some(user);
                }
                other if other.starts_with(OWN_PORT_PREFIX) => {
                    let port = other[OWN_PORT_PREFIX.len()..].parse();
                    let port = port.map_err(|_| PreambleError(name.clone()))?;
                    rules.own_ports.get_or_insert_default().insert(port);
                }
                other => {
                    let mechanism =
                        Mechanism::from_name(other).ok_or_else(|| PreambleError(name.clone()))?;
                    rules.mechanisms.get_or_insert_default().insert(mechanism);
                }
            }
        }
        rules.mechanisms = rules.mechanisms.map(Mechanism::complete);
        Ok(rules)
    }

    /// Returns the names of the rules and the mechanisms.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let flags = [self.folder.then_some("folder"), self.contained.then_some("contained")];
        let mechanisms = self.mechanisms.iter().flatten().map(|it| it.name());
        let edition = (self.edition > 0).then(|| format!("{EDITION_PREFIX}{}", self.edition));
        let ports = self.own_ports.iter().flatten().map(|it| format!("{OWN_PORT_PREFIX}{it}"));
        let plain = flags.into_iter().flatten().chain(mechanisms).map(str::to_owned);
        let root = self.root.iter().map(|hash| format!("{ROOT_PREFIX}{hash}"));
        let env_file = self.env_file.iter().map(|hash| format!("{ENV_FILE_PREFIX}{hash}"));
        let image = self.image.iter().flat_map(|ImageRules { port, volumes, user }| {
            let port = port.map(|port| format!("{SERVICE_PORT_PREFIX}{port}"));
            let volumes = volumes.iter().map(|path| format!("{VOLUME_PREFIX}{path}"));
            let user = user.iter().map(|user| format!("{USER_PREFIX}{user}"));
            [IMAGE.to_owned()].into_iter().chain(port).chain(volumes).chain(user)
        });
        let dump = self.dump.iter().flat_map(DumpRules::names);
        let further = self.with.iter().flat_map(FurtherImage::names);
        let inputs = root.chain(image).chain(env_file).chain(further).chain(dump);
        plain.chain(edition).chain(ports).chain(inputs).collect()
    }

    /// Checks that a version's complete rules fit together.
    pub fn check(&self) -> Result<(), String> {
        let runtime = Mechanism::RUNTIMES.into_iter().find(|it| self.has(*it));
        if let Some(name) = runtime.map(Mechanism::name)
            && !self.has(Mechanism::Trace)
        {
            return Err(format!("`{name}` needs the tracer: use --agree trace,namespaces,{name}"));
        }
        if self
            .checkpoint_entries
            .is_some_and(|entries| entries != 0 && !(10..=1 << 40).contains(&entries))
        {
            return Err("--checkpoint-entries takes 0 for none, or from 10 to 2^40".to_owned());
        }
        self.check_inputs()?;
        self.image.iter().try_for_each(ImageRules::check)?;
        FurtherImage::check_all(&self.with)?;
        self.dump.iter().try_for_each(|dump| dump.check(&self.further_names()))?;
        let Some(ports) = &self.own_ports else { return Ok(()) };
        if !self.has(Mechanism::Trace) || !self.behaviour().agrees_ports {
            return Err("--own-port needs the mechanism `trace`, and --edition 1".to_owned());
        }
        if ports.len() > Self::OWN_PORTS_MAX || ports.contains(&0) || ports.contains(&AGREED_PORT) {
            let max = Self::OWN_PORTS_MAX;
            return Err(format!("--own-port takes at most {max} ports, other than {AGREED_PORT}"));
        }
        Ok(())
    }

    fn check_inputs(&self) -> Result<(), &'static str> {
        let has_mechanisms = Mechanism::DEFAULT.into_iter().all(|mechanism| self.has(mechanism));
        if self.image.is_some() && (!has_mechanisms || self.edition < 3) {
            return Err("--image needs the mechanisms `trace` and `namespaces`, and edition 3");
        }
        if self.has(Mechanism::Settle) && (!self.has(Mechanism::Trace) || self.edition < 4) {
            return Err("`settle` and `timers` need `trace` in --agree, and edition 4");
        }
        if self.mechanisms.clone().map(Mechanism::complete) != self.mechanisms {
            return Err("`timers` needs `settle` and `offline`");
        }
        if self.user().is_some() && !self.behaviour().has_users {
            return Err("--user needs edition 4");
        }
        if !self.with.is_empty() && !self.behaviour().is_process_one {
            return Err("--with needs --image, and edition 4");
        }
        if self.dump.is_some() && !self.behaviour().has_databases {
            return Err("--dump needs edition 4");
        }
        if (self.root.is_some() || self.image.is_some()) && self.root_hash().is_none() {
            return Err("a root is named by 64 hex digits");
        }
        if self.root.is_some() && (!self.has(Mechanism::Namespaces) || self.edition < 2) {
            return Err("--root needs the mechanism `namespaces` in --agree, and edition 2");
        }
        if self.env_file.is_some() && (self.env_file_hash().is_none() || self.edition < 3) {
            return Err("--env-file needs edition 3, and is named by 64 hex digits");
        }
        Ok(())
    }

    /// Checks that a version with these rules can run on a chain with a layer 2.
    pub fn check_layer2(&self) -> Result<(), &'static str> {
        if self.dump.is_some() || !self.with.is_empty() {
            return Err("layer 2 takes neither --dump nor --with");
        }
        if self.has(Mechanism::Timers) {
            return Err("layer 2 does not take the mechanism `timers`");
        }
        Ok(())
    }

    /// Sets the program's own ports, in the one form in which they are stored.
    #[must_use]
    pub fn with_own_ports(self, ports: BTreeSet<u16>) -> Self {
        Self { own_ports: Some(ports).filter(|it| !it.is_empty()), ..self }
    }

    /// Returns whether the version runs with this mechanism.
    #[must_use]
    pub fn has(&self, mechanism: Mechanism) -> bool {
        self.mechanisms.as_ref().is_some_and(|it| it.contains(&mechanism))
    }

    /// Sets the mechanisms and the body rules, in the one form in which they are stored.
    #[must_use]
    pub fn with(self, mechanisms: BTreeSet<Mechanism>, replace: Vec<BodyRule>) -> Self {
        let mechanisms = Some(Mechanism::complete(mechanisms)).filter(|it| !it.is_empty());
        Self { mechanisms, replace: Some(replace).filter(|it| !it.is_empty()), ..self }
    }

    /// Splits a stored command line into its rules and the line for the shell.
    pub fn split(command: &str) -> Result<(Self, &str), PreambleError> {
        if !command.starts_with(NAME) {
            return Ok((Self::default(), command));
        }
        let (first, line) = command.split_once('\n').unwrap_or((command, ""));
        let rules = first.strip_prefix(START).and_then(|it| serde_json::from_str(it).ok());
        let rules = rules.filter(|it: &Self| it.edition <= Self::NEWEST.edition);
        Ok((rules.ok_or_else(|| PreambleError(first.to_owned()))?, line))
    }

    /// Returns the rules of a stored command line. One with unknown rules never starts.
    #[must_use]
    pub fn of(command: &str) -> Self {
        Self::split(command).map(|it| it.0).unwrap_or_default()
    }

    /// Returns the command line to store.
    #[must_use]
    pub fn join(&self, line: &str) -> String {
        match *self == Self::default() {
            true => line.to_owned(),
            false => format!("{START}{}\n{line}", serde_json::to_string(self).unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preamble_round_trips_and_a_shell_does_not_get_past_it() {
        let rules = Preamble { edition: 0, ..Preamble::NEWEST };
        let stored = rules.join("echo a\necho b");
        assert_eq!(
            stored,
            "quorate-agree/1 || exit # {\"folder\":true,\"contained\":true}\necho a\necho b"
        );
        assert_eq!(Preamble::split(&stored), Ok((rules, "echo a\necho b")));
        assert_eq!(Preamble::default().join("run"), "run");
        let output = std::process::Command::new("sh").args(["-c", &stored]).output().unwrap();
        assert!(!output.status.success() && output.stdout.is_empty());
    }

    #[test]
    fn an_unknown_or_truncated_preamble_is_refused() {
        let stored = Preamble::NEWEST.join("");
        let truncated = (NAME.len()..stored.len() - 1).map(|end| stored[..end].to_owned());
        for text in truncated.chain([stored.replace("/1", "/2"), stored.replace("folder", "x")]) {
            assert!(Preamble::split(&text).is_err(), "{text}");
        }
    }

    #[test]
    fn settle_needs_the_tracer_and_edition_4() {
        let check = |names: &str| {
            let names = Vec::from_iter(names.split(' ').map(str::to_owned));
            Preamble::of_names(&names).unwrap().check()
        };
        assert_eq!(check("trace Settle edition-4"), Ok(()));
        assert_eq!(check("trace timers edition-4"), Ok(()));
        for names in ["settle edition-4", "trace settle edition-3", "trace timers edition-3"] {
            assert!(check(names).unwrap_err().contains("need `trace`"), "{names}");
        }
    }

    #[test]
    fn timers_include_what_they_need_and_layer_2_refuses_them() {
        let rules = Preamble::NEWEST.with([Mechanism::Trace, Mechanism::Timers].into(), Vec::new());
        assert!(rules.has(Mechanism::Settle) && rules.has(Mechanism::Offline));
        assert!(rules.check_layer2().unwrap_err().contains("`timers`"));
        let mechanisms = Some([Mechanism::Trace, Mechanism::Timers].into());
        assert!(Preamble { mechanisms, ..rules }.check().is_err());
    }

    #[test]
    fn only_known_editions_are_read() {
        let newest = Preamble::NEWEST;
        assert_eq!(Preamble::of_names(&newest.names()).as_ref(), Ok(&newest));
        assert_eq!(Preamble::of(&newest.join("run")), newest);
        let later = Preamble { edition: newest.edition + 1, ..newest };
        assert!(Preamble::of_names(&later.names()).is_err());
        assert!(Preamble::split(&later.join("run")).is_err());
    }
}

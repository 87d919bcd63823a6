//! The runtime profile of a version: the complete rules under which it runs.
//!
//! They belong to a version, because a policy cannot change. Logs replay through everything that a
//! program can notice. So each such change belongs to an [edition], which never changes once it is
//! released.
//!
//! # Format
//!
//! A line with the runtime profile precedes the command line:
//!
//! ```text
//! quorate-agree/1 || exit # {"folder":true,"contained":true}
//! ```
//!
//! `folder` is folder preservation, and `contained` is vendoring. More keys follow in this order,
//! unless they are empty or 0. A build refuses a key, mechanism or edition that it does not know.
//!
//! - **`edition`:** the edition: 1 to 5. In `copy.agree`, it is `edition-N`.
//! - **`mechanisms`:** a list of `trace`, `namespaces`, `fixed-addresses`, `offline`, `java`, `go`,
//!   `settle` and `timers` (`crates/host/src/program/running/timeline.rs`), in this order. Under
//!   `settle`, `io_setup` fails with `ENOSYS`, and a TCP socket gets `TCP_NODELAY` when it listens
//!   or connects.
//! - **`replace`:** a list of body rules, which apply in order. Each has `route`, `text` or `json`,
//!   and `with`. Expressions match bytes, with ASCII classes.
//! - **`own_ports`:** the ports of `--own-port`, in ascending order. In `copy.agree`, each is
//!   `own-port-N`. In a network of its own, they have no effect.
//! - **`checkpoint_entries`:** the interval of `deploy --checkpoint-entries`: 10 to 2^40, or 0 for
//!   none, which is written too. Without the key, `copy.checkpoint_entries` holds.
//! - **`volatile`:** the headers of `deploy --volatile-field`, in lower case and sorted.
//! - **`root`:** the SHA-256 of the root's archive, in hex. It needs `namespaces` and edition 2 or
//!   later. In `copy.agree`, it is `root-HASH`.
//! - **`image`:** makes `root` the ID of an image, and the command line a JSON list of words. It
//!   has `port` if `--service-port` was given, the sorted `volumes`, `user` if `--user` was given,
//!   and `name` if `--image` had one. It needs `trace`, `namespaces` and edition 3, or 4 with
//!   `user`, or 5 with `name`. In `copy.agree`, it is `image`, `service-port-N`, `volume-PATH`,
//!   `user-NAME` and `host-NAME`.
//! - **`env_file`:** the SHA-256 of `versions/roots/HASH.env`, which has one line `NAME="VALUE"`
//!   for each variable, in byte order. A backslash escapes `\`, `"` and `$`, and `\n`, `\r` and
//!   `\t` stand for those characters. It needs edition 3. In `copy.agree`, it is `env-file-HASH`.
//! - **`bundle`:** the SHA-256 of the bundle (`crates/version/src/bundle.rs`), which
//!   is `versions/roots/HASH.bundle`. It needs edition 5, and `image` with a `name`. It excludes
//!   `env_file`, and `volumes`, `user` and `run` in any image. In `copy.agree`, it is
//!   `bundle-HASH`.
//! - **`with`:** the further images, in order. Each has `name`, `id`, the sorted `volumes`, `run`
//!   if words replace its `Cmd`, the sorted `ports` if they replace those that it exposes, and
//!   `worker`, as `true`, if it has none whatever it exposes. It needs `image` and edition 4, or 5
//!   with `ports`, `worker` or more than four images. In `copy.agree`, it is `with-NAME=ID`,
//!   `with-NAME=PATH`, `with-NAME=:PORT` and `with-NAME=:none`.
//! - **`dump`:** `scripts` has each script's SHA-256 by the name of its image, which is empty for
//!   the program itself, and `entries` the interval if one was given. A script is built in, or is
//!   `versions/roots/HASH.script`, without a BOM and with each line ending in LF. It needs
//!   edition 4. In `copy.agree`, it is `dump-HASH`, `dump-NAME=HASH` and `dump-entries-N`.
//! - **`mail`:** the `HOST:PORT` of `--mail`, in lower case. It needs `trace`, `namespaces`,
//!   `timers` and edition 5. In `copy.agree`, it is `mail-HOST:PORT`.
//! - **`users`:** the block of `--users`, with sorted keys and lists, and headers in lower case. It
//!   needs edition 5. In `copy.agree`, it is `users-JSON`. A clean stop writes
//!   `work/quorate/.cookies`: a Borsh map from each listed organisation to the SHA-256 of
//!   `PERSON NAME=VALUE` for its cookies, the oldest first.
//! - **`again`:** `true` after the first `deploy --again`. Each further one flips it, and `false`
//!   is written too. Other deployments inherit it.

use super::{
    dumps::DumpRules,
    further::FurtherImage,
    mechanism::AGREED_PORT,
    one_off::OneOff,
    preamble::{self, ProfileError},
    users::UserRules,
};
use crate::{
    body_rules::BodyRule,
    edition::{self, Basis, Behaviour},
    rules::{mechanism::Mechanism, preamble::is_default, volumes::ImageRules},
    text::parse_digest,
};
use quorate_types::Digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The limit on open files, from edition 3 on.
pub const AGREED_DESCRIPTORS: u64 = 16_384;

/// The complete rules of a version. The default is that of a version without a preamble.
///
/// Its JSON is part of the version's hash, so the keys and their order never change.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Profile {
    /// Whether checkpoints and deployments keep deletions, times, modes and hard links.
    pub folder: bool,
    /// Whether the version holds a copy of everything that its files link to.
    #[serde(skip_serializing_if = "is_default")]
    pub contained: bool,
    /// The edition, which decides how the program is treated.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "preamble::known_edition")]
    pub edition: u8,
    /// How instances get equal surroundings.
    #[serde(skip_serializing_if = "is_default")]
    pub mechanisms: BTreeSet<Mechanism>,
    /// What is replaced in response bodies.
    #[serde(skip_serializing_if = "is_default")]
    pub replace: Vec<BodyRule>,
    /// The loopback ports that lead to the program's own servers even before those listen.
    #[serde(skip_serializing_if = "is_default")]
    pub own_ports: BTreeSet<u16>,
    /// The entries between checkpoints, or 0 for none. Without it, the configured value holds.
    #[serde(skip_serializing_if = "is_default")]
    pub checkpoint_entries: Option<u64>,
    /// The response headers that are dropped besides those of the policy, in lower case.
    #[serde(skip_serializing_if = "is_default")]
    pub volatile: BTreeSet<String>,
    /// The SHA-256 of the archive that replaces the machine's files, in hex.
    #[serde(skip_serializing_if = "is_default")]
    pub root: Option<String>,
    /// Makes `root` the ID of a container image.
    #[serde(skip_serializing_if = "is_default")]
    pub image: Option<ImageRules>,
    /// The hash of the variables of `--env-file`, in hex.
    #[serde(skip_serializing_if = "is_default")]
    pub env_file: Option<String>,
    /// The hash of its services' settings and mounted files, in hex, if it has a Compose file.
    #[serde(skip_serializing_if = "is_default")]
    pub bundle: Option<String>,
    /// The images that run beside its own, in the order of their start.
    #[serde(skip_serializing_if = "is_default")]
    pub with: Vec<FurtherImage>,
    /// How its databases are dumped.
    #[serde(skip_serializing_if = "is_default")]
    pub dump: Option<DumpRules>,
    /// The `HOST:PORT` at which Quorate takes the program's mail.
    #[serde(skip_serializing_if = "is_default")]
    pub mail: Option<String>,
    /// The organisations that sign for their people. Without them, every request passes.
    #[serde(skip_serializing_if = "is_default")]
    pub users: Option<UserRules>,
    /// Gives the same program another hash, so that deploying it is a checkpoint.
    #[serde(skip_serializing_if = "is_default")]
    pub again: Option<bool>,
    /// The command that runs before the program, until this version has had a call.
    #[serde(skip_serializing_if = "is_default")]
    pub once: Option<OneOff>,
}

impl Profile {
    /// The rules that every new chain's program has.
    pub const NEWEST: Self = Self {
        folder: true,
        contained: true,
        edition: edition::NEWEST,
        mechanisms: BTreeSet::new(),
        replace: Vec::new(),
        own_ports: BTreeSet::new(),
        checkpoint_entries: None,
        volatile: BTreeSet::new(),
        root: None,
        image: None,
        env_file: None,
        bundle: None,
        with: Vec::new(),
        dump: None,
        mail: None,
        users: None,
        again: None,
        once: None,
    };

    /// The oldest edition that a new chain or a deployment may ask for: the previous release's.
    pub const OFFERED_EDITION_MIN: u8 = 4;

    /// The most [`Self::own_ports`].
    pub const OWN_PORTS_MAX: usize = 8;

    /// Returns how the version's program is treated.
    pub fn behaviour(&self) -> Behaviour {
        let Self { edition, folder, .. } = *self;
        let namespaces = self.has(Mechanism::Namespaces);
        let turns = self.has(Mechanism::Turns);
        Behaviour::of(Basis { edition, folder, image: self.image.is_some(), namespaces, turns })
    }

    /// Whether each instance has a network of its own.
    #[must_use]
    pub fn has_own_network(&self) -> bool {
        self.behaviour().has_own_network
    }

    /// Whether it has dumps, and its members can give up one that fails at a checkpoint.
    #[must_use]
    pub fn gives_up_dumps(&self) -> bool {
        self.dump.is_some() && self.behaviour().gives_up_dumps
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

    /// Returns the hash of the version's bundle.
    #[must_use]
    pub fn bundle_hash(&self) -> Option<Digest> {
        parse_digest(self.bundle.as_ref()?)
    }

    /// Whether the folder `quorate` of its state holds further images, services or cookies.
    #[must_use]
    pub fn has_further_folder(&self) -> bool {
        !self.with.is_empty() || self.bundle.is_some() || self.users.is_some()
    }

    /// Returns the hashes of the version's dump scripts.
    pub fn scripts(&self) -> impl Iterator<Item = Digest> {
        self.dump.iter().flat_map(DumpRules::hashes)
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.image.as_ref()?.user.as_deref()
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
        self.check_bundle()?;
        self.check_mail()?;
        self.check_users()?;
        self.check_inputs()?;
        self.image.iter().try_for_each(ImageRules::check)?;
        self.check_further()?;
        self.dump.iter().try_for_each(|dump| dump.check(&self.further_names()))?;
        self.once.iter().try_for_each(|once| once.check(self))?;
        let ports = &self.own_ports;
        if ports.is_empty() {
            return Ok(());
        }
        if !self.has(Mechanism::Trace) || !self.behaviour().agrees_ports {
            return Err("--own-port needs the mechanism `trace`, and --edition 1".to_owned());
        }
        if ports.len() > Self::OWN_PORTS_MAX || ports.contains(&0) || ports.contains(&AGREED_PORT) {
            let max = Self::OWN_PORTS_MAX;
            return Err(format!("--own-port takes at most {max} ports, other than {AGREED_PORT}"));
        }
        Ok(())
    }

    fn check_bundle(&self) -> Result<(), &'static str> {
        if self.bundle.is_none() {
            return Ok(());
        }
        if !self.has_own_network() || !self.has(Mechanism::Trace) {
            return Err("a Compose file needs edition 5, with `trace` and `namespaces` in --agree");
        }
        let is_plain = |image: &ImageRules| {
            image.name.is_some() && image.volumes.is_empty() && image.user.is_none()
        };
        if self.bundle_hash().is_none()
            || !self.image.as_ref().is_some_and(is_plain)
            || self.env_file.is_some()
            || self.with.iter().any(|image| !image.volumes.is_empty() || image.run.is_some())
        {
            return Err("a Compose file takes no options for images, volumes or variables");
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
        if self.has(Mechanism::Turns) && (!has_mechanisms || !self.behaviour().takes_turns) {
            return Err("`turns` needs `trace` and `namespaces`, and edition 6");
        }
        if Mechanism::complete(self.mechanisms.clone()) != self.mechanisms {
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
        if self.bundle.is_some() {
            return Err("layer 2 takes no Compose file; use --image");
        }
        if self.users.is_some() {
            return Err("layer 2 takes no `users`");
        }
        if self.dump.is_some() || !self.with.is_empty() {
            return Err("layer 2 takes neither --dump nor --with");
        }
        if self.has(Mechanism::Timers) || self.mail.is_some() {
            return Err("layer 2 takes neither the mechanism `timers` nor --mail");
        }
        Ok(())
    }

    /// Returns whether the version runs with this mechanism.
    #[must_use]
    pub fn has(&self, mechanism: Mechanism) -> bool {
        self.mechanisms.contains(&mechanism)
    }

    /// Sets the mechanisms with those that they include, and the body rules.
    #[must_use]
    pub fn with(self, mechanisms: BTreeSet<Mechanism>, replace: Vec<BodyRule>) -> Self {
        Self { mechanisms, replace, ..self }.with_complete_mechanisms()
    }

    /// Splits a stored command line into its rules and the line for the shell.
    pub fn split(command: &str) -> Result<(Self, &str), ProfileError> {
        preamble::split(command)
    }

    /// Returns the command line to store.
    #[must_use]
    pub fn join(&self, line: &str) -> String {
        preamble::join(self, line)
    }
}

impl Profile {
    /// Whether a program with these rules has the mechanisms that a rehearsal needs.
    #[must_use]
    pub fn can_be_sealed(&self) -> bool {
        self.has(Mechanism::Trace) && self.has(Mechanism::Namespaces)
    }

    /// Returns the program's limit, unless it inherits one.
    pub fn descriptors(&self) -> Option<u64> {
        self.behaviour().limits_descriptors.then_some(AGREED_DESCRIPTORS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settle_needs_the_tracer_and_edition_4() {
        let check = |names: &str| {
            let names = Vec::from_iter(names.split(' ').map(str::to_owned));
            Profile::of_names(&names).unwrap().check()
        };
        assert_eq!(check("trace Settle edition-4"), Ok(()));
        assert_eq!(check("trace timers edition-4"), Ok(()));
        for names in ["settle edition-4", "trace settle edition-3", "trace timers edition-3"] {
            assert!(check(names).unwrap_err().contains("need `trace`"), "{names}");
        }
    }

    #[test]
    fn timers_include_what_they_need_and_layer_2_refuses_them() {
        let rules = Profile::NEWEST.with([Mechanism::Trace, Mechanism::Timers].into(), Vec::new());
        assert!(rules.has(Mechanism::Settle) && rules.has(Mechanism::Offline));
        assert!(rules.check_layer2().unwrap_err().contains("`timers`"));
        let mechanisms = [Mechanism::Trace, Mechanism::Timers].into();
        assert!(Profile { mechanisms, ..rules }.check().is_err());
    }

    #[test]
    fn only_known_editions_are_read() {
        let newest = Profile::NEWEST;
        assert_eq!(Profile::of_names(&newest.names()).as_ref(), Ok(&newest));
        assert_eq!(Profile::split(&newest.join("run")).unwrap().0, newest);
        let later = Profile { edition: newest.edition + 1, ..newest };
        assert!(Profile::of_names(&later.names()).is_err());
        assert!(Profile::split(&later.join("run")).is_err());
    }

    #[test]
    fn turns_include_timers_need_edition_6_and_have_no_name_for_commands() {
        let with = |all: &[Mechanism]| Profile::NEWEST.with(all.iter().copied().collect(), vec![]);
        let rules = with(&[Mechanism::Trace, Mechanism::Namespaces, Mechanism::Turns]);
        assert_eq!(rules.check(), Ok(()));
        assert!(rules.behaviour().takes_turns && !Profile::NEWEST.behaviour().takes_turns);
        assert!(rules.has(Mechanism::Timers) && rules.has(Mechanism::Offline));
        assert!(Profile { edition: 5, ..rules }.check().is_err());
        assert!(with(&[Mechanism::Trace, Mechanism::Turns]).check().is_err());
        assert_eq!(Mechanism::from_name(Mechanism::Turns.name()), None);
    }
}

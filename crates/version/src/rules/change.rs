//! A deployment's change to the running version's profile. `POST /deploy` has it as a preamble.

use super::{
    dumps::DumpRules,
    further::FurtherImage,
    one_off::OneOff,
    preamble::{self, ProfileError},
    profile::Profile,
    users::UserRules,
};
use crate::{
    body_rules::BodyRule,
    rules::{mechanism::Mechanism, preamble::is_default, volumes::ImageRules},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;

/// What a deployment does to one value.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum Change<T> {
    /// The new version inherits it. The JSON lacks its key.
    #[default]
    Keep,
    /// It gets this one.
    Set(T),
    /// It gets none. The JSON has an empty list, or [`ProfileChange::NONE`].
    Remove,
}

/// A value that the JSON of a change can remove.
pub trait Removable: PartialEq + Sized {
    /// Returns the value that says so.
    fn removal() -> Self;
}

impl Removable for String {
    fn removal() -> Self {
        ProfileChange::NONE.to_owned()
    }
}

impl<T: PartialEq> Removable for BTreeSet<T> {
    fn removal() -> Self {
        Self::new()
    }
}

impl<T: PartialEq> Removable for Vec<T> {
    fn removal() -> Self {
        Self::new()
    }
}

impl<T: Removable> Change<T> {
    /// Returns the change that an option makes, if it `is_given` with this value.
    pub fn of_option(is_given: bool, value: T) -> Self {
        match value {
            _ if !is_given => Self::Keep,
            value if value == T::removal() => Self::Remove,
            value => Self::Set(value),
        }
    }

    /// Returns the value of a version that follows one with the value `last`.
    pub fn apply(self, last: Option<T>) -> Option<T> {
        match self {
            Self::Keep => last,
            Self::Set(value) => Some(value),
            Self::Remove => None,
        }
    }
}

impl<T: Removable + Serialize> Serialize for Change<T> {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Keep => json.serialize_none(),
            Self::Set(value) => value.serialize(json),
            Self::Remove => T::removal().serialize(json),
        }
    }
}

impl<'de, T: Removable + Deserialize<'de>> Deserialize<'de> for Change<T> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(json)?.map_or(Self::Keep, |value| Self::of_option(true, value)))
    }
}

/// What a deployment asks for. Each key is that of a [`Profile`], and the default changes nothing.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProfileChange {
    /// Adds folder preservation and vendoring, for good.
    pub folder: bool,
    /// Has no effect. A request may hold a complete profile.
    #[serde(skip_serializing_if = "is_default")]
    pub contained: bool,
    /// Raises the edition, unless it is higher already.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "preamble::known_edition")]
    pub edition: u8,
    /// Without `trace`, the version inherits no own ports.
    #[serde(skip_serializing_if = "is_default")]
    pub mechanisms: Change<BTreeSet<Mechanism>>,
    /// Replaces all body rules.
    #[serde(skip_serializing_if = "is_default")]
    pub replace: Change<Vec<BodyRule>>,
    /// Replaces all own ports.
    #[serde(skip_serializing_if = "is_default")]
    pub own_ports: Change<BTreeSet<u16>>,
    /// Once a version has an interval, no later one returns to the configured value.
    #[serde(skip_serializing_if = "is_default")]
    pub checkpoint_entries: Option<u64>,
    /// Replaces all dropped headers.
    #[serde(skip_serializing_if = "is_default")]
    pub volatile: Change<BTreeSet<String>>,
    /// The hash of a root, or the ID of an image.
    #[serde(skip_serializing_if = "is_default")]
    pub root: Change<String>,
    /// An image is never inherited, but each part of its rules is.
    #[serde(skip_serializing_if = "is_default")]
    pub image: Option<ImageRules>,
    /// The hash of the variables.
    #[serde(skip_serializing_if = "is_default")]
    pub env_file: Change<String>,
    /// The hash of a bundle, which is never inherited.
    #[serde(skip_serializing_if = "is_default")]
    pub bundle: Option<String>,
    /// The further images that change.
    #[serde(skip_serializing_if = "is_default")]
    pub with: Vec<FurtherImage>,
    /// The dump scripts that change.
    #[serde(skip_serializing_if = "is_default")]
    pub dump: Option<DumpRules>,
    /// The program's mail server.
    #[serde(skip_serializing_if = "is_default")]
    pub mail: Change<String>,
    /// Replaces all organisations and their keys.
    #[serde(skip_serializing_if = "is_default")]
    pub users: Change<UserRules>,
    /// Has no effect. Only a copy of the running version changes it.
    #[serde(skip_serializing_if = "is_default")]
    pub again: Option<bool>,
    /// Asks for a copy of the running version with this command. No other version inherits one.
    #[serde(skip_serializing_if = "is_default")]
    pub once: Option<OneOff>,
}

impl ProfileChange {
    /// The text that removes what a version would inherit, such as its root.
    pub const NONE: &str = "none";

    /// Splits the command line of a request into its change and the line for the shell.
    pub fn split(command: &str) -> Result<(Self, &str), ProfileError> {
        preamble::split(command)
    }

    /// Returns the command line of a request.
    #[must_use]
    pub fn join(&self, line: &str) -> String {
        preamble::join(self, line)
    }

    /// Returns the values that it sets. They need not fit together.
    #[must_use]
    pub fn named(&self) -> Profile {
        let change = self.clone();
        let Self { folder, edition, .. } = change;
        let parts = Profile {
            image: change.image,
            with: change.with,
            dump: change.dump.map(|dump| dump.in_edition(edition)),
            ..Profile::default()
        };
        self.set_values(Profile { folder, edition, ..parts })
    }

    /// Returns `base` with what this change names in its place, in any edition. Unlike the rules
    /// of a deployment, these are not checked, and a Compose file resets nothing.
    #[must_use]
    pub fn over(&self, base: &Profile, edition: u8) -> Profile {
        let last_image = base.image.clone().unwrap_or_default();
        let image =
            self.image.clone().map(|it| it.clone().inheriting(Some(&last_image)).unwrap_or(it));
        let dump = self.dump.clone().map(|dump| dump.in_edition(edition));
        let next = self.set_values(Profile {
            edition,
            image: image.or(base.image.clone()),
            with: FurtherImage::inherit(&self.with, &base.with).unwrap_or(self.with.clone()),
            dump: DumpRules::inherit(dump, base.dump.clone()),
            ..base.clone()
        });
        Profile { bundle: self.bundle.clone().or(base.bundle.clone()), ..next }
            .with_complete_mechanisms()
    }

    /// Raises the edition to the first that has these inputs and this user.
    #[must_use]
    pub fn with_needed_edition(self) -> Self {
        let named = self.named();
        let has_user = named.user().is_some_and(|user| user != Self::NONE);
        let has_databases = named.scripts().next().is_some() || !named.with.is_empty();
        let needs = [
            (2, named.root.is_some()),
            (3, named.env_file.is_some() || named.image.is_some()),
            (4, has_user || has_databases || named.has(Mechanism::Settle)),
            (5, named.bundle.is_some() || named.mail.is_some() || named.users.is_some()),
        ];
        match needs.into_iter().rfind(|(_edition, is_needed)| *is_needed) {
            Some((edition, _)) => Self { folder: true, edition: self.edition.max(edition), ..self },
            None => self,
        }
    }

    /// Changes those values that are replaced as a whole.
    fn set_values(&self, last: Profile) -> Profile {
        let change = self.clone();
        Profile {
            mechanisms: change.mechanisms.apply(Some(last.mechanisms)).unwrap_or_default(),
            replace: change.replace.apply(Some(last.replace)).unwrap_or_default(),
            own_ports: change.own_ports.apply(Some(last.own_ports)).unwrap_or_default(),
            checkpoint_entries: change.checkpoint_entries.or(last.checkpoint_entries),
            volatile: change.volatile.apply(Some(last.volatile)).unwrap_or_default(),
            root: change.root.apply(last.root),
            env_file: change.env_file.apply(last.env_file),
            bundle: change.bundle,
            mail: change.mail.apply(last.mail),
            users: change.users.apply(last.users),
            ..last
        }
    }

    /// Returns what the new version may inherit. A Compose file is complete, so no image, volume,
    /// port, user or variable passes into its version, or out of it.
    pub fn inheritable(&self, last: Profile) -> Profile {
        if self.bundle.is_none() && last.bundle.is_none() {
            return last;
        }
        let [old, new] = [&last.image, &self.image].map(|image| image.as_ref()?.name.as_ref());
        let mut dump = last.dump.clone();
        if let Some(dump) = dump.as_mut().filter(|_dump| old.is_some() && old != new) {
            dump.scripts.remove(DumpRules::OWN);
        }
        let with = Vec::new();
        Profile { root: None, image: None, env_file: None, bundle: None, with, dump, ..last }
    }

    /// Returns what the new version adds to its image, if it has one.
    pub fn next_image(&self, last: &Profile) -> Result<Option<ImageRules>, String> {
        match self.image.clone() {
            Some(rules) => {
                // An application may keep everything in its database.
                let needs_none = !self.with.is_empty() || self.bundle.is_some();
                let none = needs_none.then(ImageRules::default);
                rules.inheriting(last.image.as_ref().or(none.as_ref())).map(Some)
            }
            None if last.image.is_some() && self.root == Change::Keep => {
                Err("an image runs; pass --image again, or end it with --root FILE or --root none"
                    .into())
            }
            None => Ok(None),
        }
    }

    /// Returns its further images, and the scripts in this edition. An image takes its script with
    /// it.
    pub fn next_databases(
        &self,
        last: &Profile,
        edition: u8,
    ) -> Result<(Vec<FurtherImage>, Option<DumpRules>), String> {
        let with = FurtherImage::inherit(&self.with, &last.with)?;
        let mut inherited = last.dump.clone().map(|dump| dump.by_families(last.edition));
        if let Some(DumpRules { scripts, .. }) = &mut inherited {
            let stays = |name: &String| with.iter().any(|image| image.name == *name);
            scripts.retain(|name, _hash| name == DumpRules::OWN || stays(name));
        }
        let dump = DumpRules::inherit(self.dump.clone(), inherited);
        Ok((with, dump.map(|dump| dump.in_edition(edition))))
    }
}

impl Profile {
    /// Returns the profile that a deployment changes, after the `earlier` ones, oldest first.
    pub fn after(earlier: &[Self]) -> Self {
        Self {
            folder: earlier.iter().any(|profile| profile.folder),
            edition: earlier.iter().map(|profile| profile.edition).max().unwrap_or_default(),
            ..earlier.last().cloned().unwrap_or_default()
        }
    }

    /// Returns the profile of the next version. It must not depend on the build, or one deployment
    /// would get two hashes.
    pub fn apply(self, change: &ProfileChange) -> Result<Self, String> {
        let before = self.subnet().program;
        let next = change.inheritable(self).inherit(change)?;
        // One version's image saves what the next one's loads, and each finds its script by name.
        let is_moved = |name: &String| name == DumpRules::OWN || Some(name) == before.as_ref();
        if next.bundle.is_some()
            && before.is_some()
            && before != next.subnet().program
            && next.dump.iter().flat_map(|dump| dump.scripts.keys()).any(is_moved)
        {
            return Err("another service gets the requests, so neither it nor the former one can \
                        have a dump script; add those in a later version"
                .to_owned());
        }
        Ok(next)
    }

    fn inherit(self, change: &ProfileChange) -> Result<Self, String> {
        let image = change.next_image(&self)?;
        // Every release that knows `folder` knows `contained` too.
        let folder = self.folder || change.folder;
        let edition = if folder { self.edition.max(change.edition) } else { 0 };
        let (with, dump) = change.next_databases(&self, edition)?;
        let mut next = change.set_values(Self {
            folder,
            contained: folder,
            edition,
            image,
            with,
            dump,
            once: None,
            ..self
        });
        if !next.has(Mechanism::Trace) && change.own_ports == Change::Keep {
            next.own_ports.clear();
        }
        let next = next.with_complete_mechanisms();
        next.check().and(Ok(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_keeps_sets_or_removes_each_value() {
        let command = "quorate-agree/1 || exit # \
            {\"folder\":true,\"own_ports\":[81],\"volatile\":[],\"root\":\"none\"}\nrun";
        let change = ProfileChange {
            folder: true,
            own_ports: Change::Set([81].into()),
            volatile: Change::Remove,
            root: Change::Remove,
            ..ProfileChange::default()
        };
        assert_eq!(change.join("run"), command);
        assert_eq!(ProfileChange::split(command), Ok((change, "run")));
    }

    #[test]
    fn only_options_and_scripts_pass_into_and_out_of_a_version_with_a_bundle() {
        let rules = |names: &str| {
            let names = format!("folder contained edition-5 trace namespaces image {names}");
            let names = names.replace('#', &"1".repeat(64));
            Profile::of_names(&Vec::from_iter(names.split(' ').map(str::to_owned))).unwrap()
        };
        let options = "root-# host-web volume-/a user-7 service-port-81 env-file-# with-old=#";
        let compose = "root-# host-web bundle-# with-db=#";
        for (last, asked, expected) in [
            (format!("{options} dump-#"), compose, format!("{compose} dump-#")),
            (format!("{compose} dump-db=#"), "root-# volume-/b", "root-# volume-/b".to_owned()),
            ("root-# host-db bundle-# dump-#".to_owned(), compose, compose.to_owned()),
        ] {
            let change = ProfileChange::split(&rules(asked).join("")).unwrap().0;
            assert_eq!(rules(&last).apply(&change), Ok(rules(&expected)), "{last}");
        }
    }
}

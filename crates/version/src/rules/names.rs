//! Reads and writes a profile as the list of names that `copy.agree` and statuses have.

use super::{
    dumps::{self, DumpRules},
    further::{self, FurtherImage},
    preamble::ProfileError,
    profile::Profile,
};
use crate::rules::{mechanism::Mechanism, volumes::ImageRules};

const OWN_PORT_PREFIX: &str = "own-port-";
const ROOT_PREFIX: &str = "root-";
const ENV_FILE_PREFIX: &str = "env-file-";
const BUNDLE_PREFIX: &str = "bundle-";
const IMAGE: &str = "image";
const SERVICE_PORT_PREFIX: &str = "service-port-";
const VOLUME_PREFIX: &str = "volume-";
const USER_PREFIX: &str = "user-";
const HOST_PREFIX: &str = "host-";
const MAIL_PREFIX: &str = "mail-";
/// The rules follow as JSON.
const USERS_PREFIX: &str = "users-";
const EDITION_PREFIX: &str = "edition-";

impl Profile {
    /// Returns the rules with these names.
    pub fn of_names(names: &[String]) -> Result<Self, ProfileError> {
        let mut rules = Self::default();
        for name in names {
            match name.to_ascii_lowercase().as_str() {
                "folder" => rules.folder = true,
                "contained" => rules.contained = true,
                other if other.starts_with(EDITION_PREFIX) => {
                    let mut known = 1..=Self::NEWEST.edition;
                    let edition = known.find(|it| other == format!("{EDITION_PREFIX}{it}"));
                    rules.edition = edition.ok_or_else(|| ProfileError(name.clone()))?;
                }
                other if other.starts_with(ROOT_PREFIX) => {
                    rules.root = Some(other[ROOT_PREFIX.len()..].to_owned())
                }
                other if other.starts_with(ENV_FILE_PREFIX) => {
                    rules.env_file = Some(other[ENV_FILE_PREFIX.len()..].to_owned())
                }
                other if other.starts_with(BUNDLE_PREFIX) => {
                    rules.bundle = Some(other[BUNDLE_PREFIX.len()..].to_owned())
                }
                other if other.starts_with(dumps::PREFIX) => {
                    let dump = rules.dump.get_or_insert_default();
                    let added = dump.add_named(&other[dumps::PREFIX.len()..]);
                    added.ok_or_else(|| ProfileError(name.clone()))?;
                }
                other if other.starts_with(further::PREFIX) => {
                    let added =
                        FurtherImage::add_named(&mut rules.with, &name[further::PREFIX.len()..]);
                    added.ok_or_else(|| ProfileError(name.clone()))?;
                }
                other if other.starts_with(MAIL_PREFIX) => {
                    rules.mail = Some(other[MAIL_PREFIX.len()..].to_owned())
                }
                other if other.starts_with(USERS_PREFIX) => {
                    let users = serde_json::from_str(&name[USERS_PREFIX.len()..]);
                    rules.users = Some(users.map_err(|_| ProfileError(name.clone()))?);
                }
                IMAGE => _ = rules.image.get_or_insert_default(),
                other if other.starts_with(SERVICE_PORT_PREFIX) => {
                    let port = other[SERVICE_PORT_PREFIX.len()..].parse();
                    let port = port.map_err(|_| ProfileError(name.clone()))?;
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
                other if other.starts_with(HOST_PREFIX) => {
                    let host = other[HOST_PREFIX.len()..].to_owned();
                    rules.image.get_or_insert_default().name = Some(host);
                }
                other if other.starts_with(OWN_PORT_PREFIX) => {
                    let port = other[OWN_PORT_PREFIX.len()..].parse();
                    let port = port.map_err(|_| ProfileError(name.clone()))?;
                    rules.own_ports.insert(port);
                }
                other => {
                    let mechanism =
                        Mechanism::from_name(other).ok_or_else(|| ProfileError(name.clone()))?;
                    rules.mechanisms.insert(mechanism);
                }
            }
        }
        Ok(rules.with_complete_mechanisms())
    }

    /// Returns the names of the rules and the mechanisms.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let flags = [self.folder.then_some("folder"), self.contained.then_some("contained")];
        let mechanisms = self.mechanisms.iter().map(|it| it.name());
        let edition = (self.edition > 0).then(|| format!("{EDITION_PREFIX}{}", self.edition));
        let ports = self.own_ports.iter().map(|it| format!("{OWN_PORT_PREFIX}{it}"));
        let plain = flags.into_iter().flatten().chain(mechanisms).map(str::to_owned);
        let root = self.root.iter().map(|hash| format!("{ROOT_PREFIX}{hash}"));
        let env_file = self.env_file.iter().map(|hash| format!("{ENV_FILE_PREFIX}{hash}"));
        let bundle = self.bundle.iter().map(|hash| format!("{BUNDLE_PREFIX}{hash}"));
        let image = self.image.iter().flat_map(|ImageRules { port, volumes, user, name }| {
            let port = port.map(|port| format!("{SERVICE_PORT_PREFIX}{port}"));
            let volumes = volumes.iter().map(|path| format!("{VOLUME_PREFIX}{path}"));
            let user = user.iter().map(|user| format!("{USER_PREFIX}{user}"));
            let host = name.iter().map(|name| format!("{HOST_PREFIX}{name}"));
            [IMAGE.to_owned()].into_iter().chain(port).chain(volumes).chain(user).chain(host)
        });
        let dump = self.dump.iter().flat_map(DumpRules::names);
        let further = self.with.iter().flat_map(FurtherImage::names);
        let inputs = root.chain(image).chain(env_file).chain(bundle).chain(further).chain(dump);
        let mail = self.mail.iter().map(|server| format!("{MAIL_PREFIX}{server}"));
        let users = self.users.iter().map(|users| format!("{USERS_PREFIX}{}", users.to_json()));
        plain.chain(edition).chain(ports).chain(inputs).chain(mail).chain(users).collect()
    }
}

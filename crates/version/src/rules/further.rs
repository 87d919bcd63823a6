//! Names the images that run beside a version's own. Deployments inherit each of them.

use super::{profile::Profile, volumes::ImageRules};
use crate::{
    error::FilesError,
    rules::{change::ProfileChange, preamble::is_default},
    subnet::{MailServer, Subnet},
    text::parse_digest,
    words,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(super) const PREFIX: &str = "with-";

/// In a name of a rule, it stands for the ports of a worker.
const NO_PORTS: &str = ":none";

const SHARING_IMAGES_MAX: usize = 4;
const PORTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 32;
const SERVICE_NAME_BYTES_MAX: usize = 63;
const RUN_BYTES_MAX: usize = 4 << 10;

/// An image that runs beside the program, such as its database.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct FurtherImage {
    /// The host name that leads to it.
    pub name: String,
    /// Its ID, in hex. In a request for a version, [`ProfileChange::NONE`] removes the image,
    /// and an empty text keeps it.
    pub id: String,
    /// The absolute paths of the folders that hold its state.
    pub volumes: BTreeSet<String>,
    /// What replaces its `Cmd`. In a request for a version, no words return to that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<Vec<String>>,
    /// What replaces the ports that it exposes. In a request for a version, none return to those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ports: Option<BTreeSet<u16>>,
    /// Whether it has no ports, whatever it exposes. In a request for a version, `ports` end that.
    #[serde(skip_serializing_if = "is_default")]
    pub worker: bool,
}

impl FurtherImage {
    /// The most of them in a network of their own.
    pub const COUNT_MAX: usize = 15;

    /// Returns the image with this name, which is added if the list lacks it.
    pub fn named_in<'a>(all: &'a mut Vec<Self>, name: &str) -> &'a mut Self {
        let position = all.iter().position(|image| image.name == name).unwrap_or(all.len());
        if position == all.len() {
            all.push(Self { name: name.to_owned(), ..Self::default() });
        }
        &mut all[position]
    }

    /// Returns the images of a version that follows one with the images `last`. They keep their
    /// order, unless the request names all of them.
    pub fn inherit(asked: &[Self], last: &[Self]) -> Result<Vec<Self>, String> {
        let mut all = last.to_vec();
        for Self { name, id, volumes, run, ports, worker } in asked.iter().cloned() {
            let image = Self::named_in(&mut all, &name);
            if image.id.is_empty() && id.is_empty() {
                return Err(format!(
                    "no image is named {name:?}; add it with --with {name}=FILE, or omit the name \
                     if you mean the program's own"
                ));
            }
            if !id.is_empty() {
                image.id = id;
            }
            image.volumes.extend(volumes);
            image.run = run.or(image.run.take()).filter(|words| !words.is_empty());
            image.worker = worker || image.worker && ports.is_none();
            let ports = ports.or(image.ports.take());
            image.ports = ports.filter(|ports| !ports.is_empty() && !worker);
        }
        all.retain(|image| image.id != ProfileChange::NONE);
        let position = |image: &Self| {
            asked.iter().position(|other| other.name == image.name && !other.id.is_empty())
        };
        if all.iter().all(|image| position(image).is_some()) {
            all.sort_by_key(position);
        }
        Ok(all)
    }

    /// A command may hold a password, so it has no name.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        let ports = self.ports.iter().flatten().map(|port| format!(":{port}"));
        let ports = ports.chain(self.worker.then(|| NO_PORTS.to_owned()));
        let values = [&self.id].into_iter().chain(&self.volumes).cloned().chain(ports);
        values.map(|value| format!("{PREFIX}{}={value}", self.name))
    }

    /// Adds the rule with this name, which lacks its [`PREFIX`].
    pub(super) fn add_named(all: &mut Vec<Self>, rule: &str) -> Option<()> {
        let (name, value) = rule.split_once('=')?;
        let image = Self::named_in(all, &name.to_ascii_lowercase());
        if value.starts_with('/') {
            image.volumes.insert(value.to_owned());
        } else if value.eq_ignore_ascii_case(NO_PORTS) {
            image.worker = true;
        } else if let Some(port) = value.strip_prefix(':') {
            image.ports.get_or_insert_default().insert(port.parse().ok()?);
        } else {
            image.id = value.to_ascii_lowercase();
        }
        Some(())
    }

    /// Returns what a version would add to it, if it were its own image.
    #[must_use]
    pub fn rules(&self, port: Option<u16>) -> ImageRules {
        ImageRules { port, volumes: self.volumes.clone(), ..ImageRules::default() }
    }

    /// Checks that a name can be that of a host and of a folder.
    pub fn check_name(name: &str) -> Result<(), String> {
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if name.len() > NAME_BYTES_MAX
            || !name.starts_with(|first: char| first.is_ascii_lowercase())
            || !name.bytes().all(is_plain)
            || name == "localhost"
        {
            return Err(format!(
                "{name:?} cannot name an image; write NAME=, with a host name such as db"
            ));
        }
        Ok(())
    }

    /// Like [`Self::check_name`], for the names that Compose allows too.
    pub fn check_service_name(name: &str) -> Result<(), String> {
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
        if !(1..=SERVICE_NAME_BYTES_MAX).contains(&name.len())
            || name.starts_with('.')
            || !name.bytes().all(is_plain)
            || name == "localhost"
        {
            return Err(format!(
                "a host name has up to {SERVICE_NAME_BYTES_MAX} letters, digits, `-`, `_` and \
                 inner dots, and is not localhost"
            ));
        }
        Ok(())
    }

    fn check_all(all: &[Self], count_max: usize) -> Result<(), String> {
        let names = BTreeSet::from_iter(all.iter().map(|image| &image.name));
        if all.len() > count_max || names.len() < all.len() {
            return Err(format!("--with takes at most {count_max} images, with different names"));
        }
        for image in all {
            image.rules(None).check()?;
            let is_list = |ports: &BTreeSet<u16>| {
                (1..=PORTS_MAX).contains(&ports.len()) && !ports.contains(&0)
            };
            if !image.ports.iter().all(is_list) {
                return Err(format!(
                    "--service-port NAME= takes at most {PORTS_MAX} ports above 0"
                ));
            }
            if parse_digest(&image.id).is_none() {
                return Err("an image is named by 64 hex digits".to_owned());
            }
            if image.run.iter().flatten().map(|word| word.len() + 1).sum::<usize>() > RUN_BYTES_MAX
            {
                return Err(format!("--with-run takes at most {} KiB", RUN_BYTES_MAX >> 10));
            }
        }
        Ok(())
    }
}

impl Profile {
    /// Returns the rules under which one of the version's further images runs.
    pub fn of_further(&self, image: &FurtherImage, port: Option<u16>) -> Self {
        let root = Some(image.id.clone());
        let image = Some(image.rules(port));
        Self { root, image, with: Vec::new(), bundle: None, dump: None, ..self.clone() }
    }

    /// Returns the images of its own network.
    pub fn subnet(&self) -> Subnet {
        let program = self.image.as_ref().and_then(|image| image.name.clone());
        let mail = self.mail.as_deref().and_then(MailServer::parse);
        Subnet {
            networks: Vec::new(),
            hidden: Vec::new(),
            program,
            further: self.further_names(),
            aliases: Vec::new(),
            mail,
            behaviour: self.behaviour(),
        }
    }

    /// Checks its further images, and the rules that only a network of its own can follow.
    pub(super) fn check_further(&self) -> Result<(), String> {
        let has_network = self.has_own_network();
        let count_max = if has_network { FurtherImage::COUNT_MAX } else { SHARING_IMAGES_MAX };
        FurtherImage::check_all(&self.with, count_max)?;
        let Subnet { program, further, .. } = self.subnet();
        let has_ports = self.with.iter().any(|image| image.ports.is_some() || image.worker);
        if (program.is_some() || has_ports) && !has_network {
            return Err("--image NAME= and --service-port NAME= need --edition 5".to_owned());
        }
        if let Some(name) = program.as_ref().filter(|name| further.contains(name)) {
            return Err(format!("--image and --with both name {name:?}; rename one of them"));
        }
        program.iter().chain(&further).try_for_each(|name| match self.bundle {
            Some(_) => FurtherImage::check_service_name(name),
            None => FurtherImage::check_name(name),
        })
    }

    /// Returns the names of the version's further images.
    #[must_use]
    pub fn further_names(&self) -> Vec<String> {
        self.with.iter().map(|image| image.name.clone()).collect()
    }
}

impl FurtherImage {
    /// Splits the value of `--with-run` into words.
    pub fn split_run(text: &str) -> Result<Vec<String>, FilesError> {
        words::split(text)
            .map_err(|reason| FilesError::Options(reason.replace("--run", "--with-run")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::mechanism::Mechanism;

    fn images(names: &str) -> Vec<FurtherImage> {
        let names = names.replace("=1", &format!("={}", "1".repeat(64)));
        let names = Vec::from_iter(names.split_whitespace().map(|name| format!("{PREFIX}{name}")));
        let rules = Profile::of_names(&names).unwrap();
        assert_eq!(Profile::of_names(&rules.names()).as_ref(), Ok(&rules));
        rules.with
    }

    #[test]
    fn a_deployment_keeps_the_images_and_the_volumes_that_it_does_not_name() {
        for (asked, expected) in [
            ("", "db=a db=/Data cache=b"),
            ("db=c db=/new", "db=c db=/Data db=/new cache=b"),
            ("cache=/x queue=c", "db=a db=/Data cache=b cache=/x queue=c"),
            ("cache=b db=a", "cache=b db=a db=/Data"),
            ("db=none", "cache=b"),
            ("db=:5433", "db=a db=/Data db=:5433 cache=b"),
            ("cache=:none", "db=a db=/Data cache=b cache=:none"),
        ] {
            let inherited = FurtherImage::inherit(&images(asked), &images("db=a db=/Data cache=b"));
            assert_eq!(inherited, Ok(images(expected)), "{asked}");
        }
        let unknown = FurtherImage::inherit(&images("bd=/x"), &images("db=a")).unwrap_err();
        assert!(unknown.contains("--with bd=FILE"), "{unknown}");
    }

    #[test]
    fn a_command_stays_until_a_deployment_empties_it() {
        let with_run = |words: &[&str]| {
            let run = Some(words.iter().map(|word| (*word).to_owned()).collect());
            vec![FurtherImage { run, ..images("db=a").remove(0) }]
        };
        let last = with_run(&["postgres"]);
        assert_eq!(FurtherImage::inherit(&images("db=a"), &last).as_ref(), Ok(&last));
        assert_eq!(FurtherImage::inherit(&with_run(&[]), &last), Ok(images("db=a")));
    }

    #[test]
    fn names_and_ports_need_a_network_of_its_own() {
        let id = "1".repeat(64);
        for (further, refusal) in [
            ("edition-5 host-web with-db=:5433", ""),
            ("edition-4 host-web", "need --edition 5"),
            ("edition-4 with-db=:5433", "need --edition 5"),
            ("edition-5 with-db=:none", ""),
            ("edition-4 with-db=:none", "need --edition 5"),
            ("edition-5 host-db", "both name \"db\""),
            ("edition-5 host-localhost", "cannot name an image"),
            ("edition-5 with-db=:0", "ports above 0"),
        ] {
            let names = format!("trace namespaces image root-{id} with-db={id} {further}");
            let rules = Profile::of_names(&Vec::from_iter(names.split(' ').map(String::from)));
            let rules = rules.unwrap();
            assert_eq!(Profile::of_names(&rules.names()).as_ref(), Ok(&rules));
            let found = rules.check().err().unwrap_or_default();
            assert!(found.contains(refusal) && found.is_empty() == refusal.is_empty(), "{found}");
        }
    }

    #[test]
    fn only_so_many_images_with_plain_names_and_volumes_are_taken() {
        let check = |names: &str, edition| {
            let rules = Profile { with: images(names), edition, ..Profile::NEWEST };
            rules.with(Mechanism::DEFAULT.into(), Vec::new()).check_further()
        };
        assert_eq!(check("db=1 db=/data my-cache_2=1", 4), Ok(()));
        let many = |count| String::from_iter((0..count).map(|number| format!("n{number}=1 ")));
        assert_eq!(check(&many(15), 5), Ok(()));
        assert!(check(&many(5), 4).is_err() && check(&many(16), 5).is_err());
        for names in ["..=1", "a/b=1", "=1", "127=1", "localhost=1", "db=x", "db=1 db=/../a"] {
            assert!(check(names, 5).is_err(), "{names}");
        }
    }

    #[test]
    fn named_ports_end_a_worker_and_a_worker_ends_them() {
        let next = |asked, last| FurtherImage::inherit(&images(asked), &images(last)).unwrap();
        assert_eq!(next("db=b", "db=a db=:none"), images("db=b db=:none"));
        assert_eq!(next("db=:80", "db=a db=:none"), images("db=a db=:80"));
        assert_eq!(next("db=:none", "db=a db=:80"), images("db=a db=:none"));
    }
}

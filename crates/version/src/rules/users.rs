//! The rule `users`: which organisations may sign for their people.

use super::{change::Removable, profile::Profile};
use crate::{route, rules::preamble::is_default};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    PublicUrl, RequestRules, is_sound_key,
    passing::{CREDENTIALS, request_header_passes},
    users::{SIGNED_USER, always_passes, check_further_header},
};
use quorate_types::PublicKey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const ORGANISATIONS_MAX: usize = 64;
const KEYS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 16;

/// The rules are part of the version's command line, and of every status.
const JSON_BYTES_MAX: usize = 32 << 10;

/// The replica writes these itself.
const PROXY_HEADERS: [&str; 4] = ["for", "host", "port", "proto"];

/// Who may use a version. Its JSON is part of the version's hash.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct UserRules {
    /// The header in which the program gets a person's name, in lower case.
    pub header: String,
    /// The organisations by their names, with which their people's names begin.
    pub organisations: BTreeMap<String, Organisation>,
    /// The routes that anybody may read.
    #[serde(default, skip_serializing_if = "is_default")]
    pub public: BTreeSet<String>,
    /// The further headers that pass, in lower case.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: BTreeSet<String>,
    /// The only URL that the program knows as its own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub base_url: Option<String>,
}

/// One that signs for its people.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Organisation {
    /// Where its people reach the service.
    pub url: String,
    /// Its public keys in base64.
    pub keys: BTreeSet<String>,
}

impl Removable for UserRules {
    fn removal() -> Self {
        Self::default()
    }
}

/// Reads a public key in base64.
pub fn parse_key(text: &str) -> Option<PublicKey> {
    STANDARD.decode(text).ok()?.try_into().ok().map(PublicKey)
}

fn check_url(url: &str) -> Result<(), String> {
    let reason = "a URL is http:// or https:// and a host, without a path";
    PublicUrl::parse(url).map(drop).ok_or_else(|| format!("{url:?}: {reason}"))
}

impl UserRules {
    /// Returns their text in a version, and in an option.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Checks that they name people safely.
    pub fn check(&self) -> Result<(), String> {
        self.check_header()?;
        self.headers.iter().try_for_each(|name| check_further_header(name, &self.header))?;
        self.base_url.iter().try_for_each(|url| check_url(url))?;
        for public in &self.public {
            route::check(public).map_err(|reason| format!("{public:?}: {reason}"))?;
        }
        if !(1..=ORGANISATIONS_MAX).contains(&self.organisations.len()) {
            return Err(format!("it needs 1 to {ORGANISATIONS_MAX} organisations"));
        }
        for (name, organisation) in &self.organisations {
            organisation
                .check(name)
                .map_err(|reason| format!("organisation {name:?}: {reason}"))?;
        }
        let mut owners = BTreeMap::new();
        for (name, key) in self.keys() {
            if let Some(other) = owners.insert(key, name) {
                return Err(format!("{other} and {name} have the same key; each needs its own"));
            }
        }
        if self.to_json().len() > JSON_BYTES_MAX {
            return Err("it has more than 32 KiB; remove old keys".to_owned());
        }
        Ok(())
    }

    fn check_header(&self) -> Result<(), String> {
        let name = self.header.replace('_', "-");
        let plain = name.strip_prefix("x-forwarded-").filter(|rest| !PROXY_HEADERS.contains(rest));
        let is_free =
            !always_passes(&name) && !CREDENTIALS.contains(&&*name) && name != SIGNED_USER;
        if is_free && request_header_passes(plain.unwrap_or(&name)) {
            return Ok(());
        }
        Err(format!("{:?} cannot carry a person's name; use one such as Remote-User", self.header))
    }

    /// Returns each key after its organisation.
    fn keys(&self) -> impl Iterator<Item = (&String, &String)> {
        self.organisations.iter().flat_map(|(name, it)| it.keys.iter().map(move |key| (name, key)))
    }

    /// Returns one line for each setting and each key.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let urls = self.organisations.iter().map(|(name, it)| format!("{name} at {}", it.url));
        let mut lines = vec![format!("names in the header {}", self.header)];
        lines.extend(urls);
        lines.extend(self.keys().map(|(name, key)| format!("{name} signs with {key}")));
        lines.extend(self.public.iter().map(|route| format!("anybody reads {route}")));
        lines.extend(self.headers.iter().map(|name| format!("the header {name} passes")));
        lines.extend(self.base_url.iter().map(|url| format!("the program's URL is {url}")));
        lines
    }

    /// Says what a version changes. Otherwise its author could slip a key under another name.
    pub fn changes(old: Option<&Self>, new: Option<&Self>) -> Vec<String> {
        if old.is_some() && new.is_none() {
            return vec!["users: NONE, so any client can send any name".to_owned()];
        }
        let [old, new] = [old, new].map(|rules| rules.map(Self::lines).unwrap_or_default());
        let added = new.iter().filter(|line| !old.contains(line));
        let removed = old.iter().filter(|line| !new.contains(line));
        let added = added.map(|line| format!("users: new: {line}"));
        added.chain(removed.map(|line| format!("users: no longer: {line}"))).collect()
    }
}

impl Organisation {
    fn check(&self, name: &str) -> Result<(), String> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(format!("a name has 1 to {NAME_BYTES_MAX} small letters and digits"));
        }
        if !(1..=KEYS_MAX).contains(&self.keys.len()) {
            return Err(format!("it needs 1 to {KEYS_MAX} keys"));
        }
        // It may be a secret key, so it is not quoted.
        if !self.keys.iter().all(|key| parse_key(key).is_some_and(|key| is_sound_key(&key))) {
            return Err("a key is the public one that `quorate keygen` prints, in base64".into());
        }
        check_url(&self.url)
    }
}

impl Profile {
    pub(super) fn check_users(&self) -> Result<(), String> {
        let Some(users) = &self.users else { return Ok(()) };
        if !self.behaviour().has_own_files {
            return Err("`users` needs edition 5".to_owned());
        }
        users.check().map_err(|reason| format!("users: {reason}"))
    }

    /// Checks that a version with these rules can run on a chain with these rules for requests.
    pub fn check_requests(&self, requests: RequestRules) -> Result<(), &'static str> {
        if self.users.is_some() && requests == RequestRules::None {
            return Err("`users` needs a chain whose policy has `# quorate-requests/1`");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fixtures::{key, organisation, rules},
        rules::change::{Change, ProfileChange},
    };
    use proptest::{prelude::*, test_runner::RngSeed};

    #[test]
    fn rules_that_would_let_one_organisation_pass_for_another_are_refused() {
        let with_header = |header: &str| UserRules { header: header.to_owned(), ..rules() };
        for header in ["remote-user", "x-forwarded-user", "x_user"] {
            assert_eq!(with_header(header).check(), Ok(()));
        }
        for header in "cookie hx-user x-forwarded-for quorate-time host x_csrftoken a:b ".split(' ')
        {
            assert!(with_header(header).check().unwrap_err().contains("cannot carry"), "{header}");
        }
        assert!(with_header("x_page_size").check().unwrap_err().contains("identifies people"));
        let weak = Organisation { keys: [STANDARD.encode([0; 32])].into(), url: "http://a".into() };
        let with_path = Organisation { url: "http://a/b".into(), ..organisation("a", 3).1 };
        for (added, cause) in [
            (organisation("acme.ana", 3), "small letters"),
            (organisation("Acme", 3), "small letters"),
            (organisation("third", 1), "acme and third have the same key"),
            (("weak".to_owned(), weak), "quorate keygen"),
            (("path".to_owned(), with_path), "without a path"),
            (("empty".to_owned(), Organisation::default()), "1 to 16 keys"),
        ] {
            let mut rules = rules();
            rules.organisations.extend([added]);
            assert!(rules.check().unwrap_err().contains(cause), "{cause}");
        }
    }

    #[test]
    fn a_deployment_keeps_the_users_unless_it_removes_them() {
        let with_users = Profile { users: Some(rules()), ..Profile::NEWEST };
        assert_eq!(Profile::of_names(&with_users.names()).as_ref(), Ok(&with_users));
        let after = |users| {
            let line = ProfileChange { users, ..ProfileChange::default() }.join("run");
            with_users.clone().apply(&ProfileChange::split(&line).unwrap().0).unwrap().users
        };
        assert_eq!([after(Change::Keep), after(Change::Remove)], [Some(rules()), None]);
        assert!(Profile { edition: 4, ..with_users.clone() }.check().is_err());
        assert!(with_users.check_layer2().and(Ok(())).is_err());
        assert!(with_users.check_requests(RequestRules::None).is_err());
    }

    #[test]
    fn a_key_that_moves_to_another_organisation_is_named_with_both() {
        let mut next = rules();
        next.organisations.extend([organisation("acme", 2), organisation("dyn", 3)]);
        let changes = UserRules::changes(Some(&rules()), Some(&next));
        let moved = STANDARD.encode(key(2).0);
        assert_eq!(changes.len(), 4);
        assert!(changes.contains(&format!("users: new: acme signs with {moved}")));
        assert!(changes.contains(&format!("users: no longer: dyn signs with {moved}")));
        assert!(UserRules::changes(Some(&next), Some(&next)).is_empty());
        assert!(UserRules::changes(Some(&next), None)[0].contains("NONE"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn valid_rules_print_no_control_character_and_no_name_begins_with_another(
            name in "[a.A0\n_]{0,3}",
            header in "[a_\n:-]{0,3}",
            route in "/[a*\n ]{0,3}",
        ) {
            let mut rules = UserRules { header, public: [route].into(), ..rules() };
            rules.organisations.extend([organisation(&name, 3)]);
            if rules.check().is_ok() {
                prop_assert!(!rules.lines().concat().contains('\n') && !name.contains('.'));
            }
        }
    }
}

//! The options that make the instances of a program agree.

use super::compose::fill;
use crate::{Console, Failure};
use quorate_compose::read_users;
use quorate_config::init::ProgramSetup;
use quorate_host::program::{ProgramError, machine};
use quorate_version::{BodyRule, BodyRules, Change, Mechanism, Profile, ProfileChange, UserRules};
use std::{collections::BTreeSet, path::Path};

const BODY_RULES: &str = "--replace-text or --replace-json";

#[derive(clap::Args)]
pub(crate) struct AgreementArguments {
    /// How instances get equal surroundings. `trace`: time, randomness, the port and file
    /// attributes, in any language. `namespaces`: process ids, paths, the host name, and a
    /// network that only the replica can enter, and that nothing leaves.
    /// `settle`: a request waits for the last one's background work. `timers`: all clocks and
    /// timers follow the log, which includes `settle` and `offline`.
    /// `java`: Java's generators and sets. `go`: Go's expiry checks and maps.
    /// `fixed-addresses`: memory addresses, which makes exploits easier. `offline`: no TCP
    /// connections to other services, even without that network [default: trace,namespaces;
    /// `deploy` keeps the running version's]
    #[arg(long, value_name = "MECHANISMS", value_delimiter = ',', requires = "program")]
    #[arg(ignore_case = true)]
    #[arg(value_parser = [
        "trace", "namespaces", "settle", "timers", "java", "go", "fixed-addresses", "offline", "none",
    ])]
    agree: Vec<String>,
    /// The edition of the rules under which the program runs. A deployment can only raise it
    /// [default: the newest, or 1 with --session; `deploy` keeps the running version's]
    #[arg(long, value_name = "N", requires = "program")]
    #[arg(value_parser = clap::value_parser!(u8).range(..=i64::from(Profile::NEWEST.edition)))]
    pub(crate) edition: Option<u8>,
    /// Only for a program without a network of its own: a loopback port of a server that it starts.
    /// Connections to it never reach a server of the machine. It may be repeated; 0 names none
    /// [default: none; `deploy` keeps the running version's]
    #[arg(long, value_name = "PORT", requires = "program")]
    own_port: Vec<u16>,
    /// The mail server for which the program is configured, such as localhost:25. Quorate answers
    /// there, and sends each mail once. It adds `timers`; `none` removes it [default: none;
    /// `deploy` keeps the running version's]
    #[arg(long, value_name = "HOST:PORT", requires = "program")]
    mail: Option<String>,
    /// A YAML file with the organisations that sign for their people, or the same as JSON text. The
    /// program then gets no other credentials; `none` removes them [default: none; `deploy` keeps
    /// the running version's]
    #[arg(long, value_name = "FILE", requires = "program")]
    pub(crate) users: Option<String>,
    /// In responses on a route such as '/admin/*', replace the first group of a regular expression.
    /// It is for values that cannot agree, such as a duration
    #[arg(long, num_args = 3, value_names = ["ROUTE", "REGEX", "TEXT"], requires = "program")]
    #[arg(allow_hyphen_values = true)]
    replace_text: Vec<String>,
    /// Likewise for the value at a JSON pointer, in which `*` stands for any member or element
    #[arg(long, num_args = 3, value_names = ["ROUTE", "POINTER", "JSON"], requires = "program")]
    #[arg(allow_negative_numbers = true)]
    replace_json: Vec<String>,
}

impl AgreementArguments {
    pub(crate) fn fill_from(&mut self, keys: Self) {
        let Self { agree, edition, own_port, mail, users, replace_text, replace_json } = keys;
        fill(&mut self.agree, agree);
        fill(&mut self.edition, edition);
        fill(&mut self.own_port, own_port);
        fill(&mut self.mail, mail);
        fill(&mut self.users, users);
        fill(&mut self.replace_text, replace_text);
        fill(&mut self.replace_json, replace_json);
    }

    pub(crate) fn has_body_rules(&self) -> bool {
        !self.replace_text.is_empty() || !self.replace_json.is_empty()
    }

    /// Refuses an edition that only stored versions may still have.
    pub(crate) fn check_edition(&self) -> Result<(), Failure> {
        match self.edition {
            Some(edition) if edition < Profile::OFFERED_EDITION_MIN => {
                let message = format!("edition {edition} is no longer offered");
                let newest = Profile::NEWEST.edition;
                Err(Failure::usage("program-options", message)
                    .hint(format!("omit --edition, or pass --edition {newest}")))
            }
            _ => Ok(()),
        }
    }

    /// Returns what the options change.
    pub(crate) fn asked(&self) -> Result<ProfileChange, Failure> {
        let named: BTreeSet<_> =
            self.agree.iter().filter_map(|it| Mechanism::from_name(it)).collect();
        let has_none = self.agree.iter().any(|it| it.eq_ignore_ascii_case("none"));
        if has_none && !named.is_empty() {
            return Err(Failure::usage(
                "program-options",
                "--agree has both `none` and a mechanism",
            ));
        }
        let texts = self.replace_text.chunks_exact(3).map(|it| (it, Some(it[1].clone()), None));
        let pointers = self.replace_json.chunks_exact(3).map(|it| (it, None, Some(it[1].clone())));
        let rules = texts.chain(pointers).map(|(it, text, json)| BodyRule {
            route: it[0].clone(),
            text,
            json,
            with: it[2].clone(),
        });
        let rules: Vec<_> = rules.collect();
        BodyRules::new(&rules).map_err(|reason| Failure::usage("program-options", reason))?;
        let own_ports = self.own_port.iter().copied().filter(|it| *it != 0).collect();
        let mail = self.mail.as_deref().unwrap_or_default().to_ascii_lowercase();
        Ok(ProfileChange {
            folder: self.given().iter().any(|(_option, is_given)| *is_given),

            mechanisms: Change::of_option(!self.agree.is_empty(), Mechanism::complete(named)),
            replace: Change::of_option(self.has_body_rules(), rules),
            own_ports: Change::of_option(!self.own_port.is_empty(), own_ports),
            mail: Change::of_option(self.mail.is_some(), mail),
            users: self.users()?,
            ..ProfileChange::default()
        })
    }

    fn users(&self) -> Result<Change<UserRules>, Failure> {
        let Some(value) = &self.users else { return Ok(Change::Keep) };
        if value.eq_ignore_ascii_case(ProfileChange::NONE) {
            return Ok(Change::Remove);
        }
        if names_users_file(value) {
            return read_users(Path::new(value)).map(Change::Set).map_err(super::compose::refusal);
        }
        let refuse =
            |reason: String| Failure::usage("program-options", format!("--users: {reason}"));
        let rules: UserRules = serde_json::from_str(value).map_err(|it| refuse(it.to_string()))?;
        rules.check().map_err(refuse).and(Ok(Change::Set(rules)))
    }

    /// Returns each option, and whether it is given.
    pub(super) fn given(&self) -> [(&'static str, bool); 6] {
        [
            ("--agree", !self.agree.is_empty()),
            ("--edition", self.edition.is_some()),
            ("--own-port", !self.own_port.is_empty()),
            ("--mail", self.mail.is_some()),
            ("--users", self.users.is_some()),
            (BODY_RULES, self.has_body_rules()),
        ]
    }
}

/// Whether a value of `--users` is the name of a file.
pub(super) fn names_users_file(value: &str) -> bool {
    !value.starts_with('{') && !value.eq_ignore_ascii_case(ProfileChange::NONE)
}

/// Leaves out the default mechanisms that this machine lacks, with a note. Named ones must exist.
pub(crate) fn drop_missing_mechanisms(
    spec: &mut ProgramSetup,
    console: &Console,
) -> Result<(), Failure> {
    let mut kept = spec.rules().mechanisms;
    let is_default = spec.version.rules.mechanisms == Change::Keep;
    for mechanism in &kept.clone() {
        match machine::check_mechanism_for(*mechanism, &spec.rules()) {
            Err(ref error @ ProgramError::Missing { ref reason, .. }) if is_default => {
                let name = mechanism.name();
                let loss = mechanism.loss();
                let remedy = mechanism.remedy();
                let message =
                    format!("running without `{name}`: {reason}. So {loss}. To get it, {remedy}");
                console.warning(error.code(), &message);
                kept.remove(mechanism);
                spec.version.rules.mechanisms = Change::Set(kept.clone());
            }
            checked => checked.map_err(|error| Failure::failed(error.code(), error))?,
        }
    }
    check_rules(spec)
}

/// Refuses a program whose network this machine cannot make. Without one, it would be exposed.
pub(crate) fn check_network(spec: &ProgramSetup) -> Result<(), Failure> {
    machine::check_own_network(&spec.rules()).map_err(|error| Failure::failed(error.code(), error))
}

pub(super) fn check_rules(spec: &ProgramSetup) -> Result<(), Failure> {
    spec.rules().check().map_err(|reason| Failure::usage("program-options", reason))
}

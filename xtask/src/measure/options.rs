//! The flags of a scenario, and the environment variables that set their defaults.

use clap::{Arg, ArgAction, ArgMatches};
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

/// The values that a flag accepts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// No value: the flag is on or off.
    Switch,
    /// A whole number that is at least this large.
    AtLeast(u64),
    /// A list of whole numbers above 0.
    Numbers,
    Text,
}

/// One flag of the command line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    name: &'static str,
    kind: Kind,
    /// Empty if the flag has no default.
    default: &'static str,
    about: &'static str,
}

/// The flags that every scenario has.
pub(super) const COMMON: [Flag; 5] = [
    Flag::new("warm-up", Kind::AtLeast(0), "2", "seconds of load before each measurement"),
    Flag::new("port", Kind::AtLeast(1024), "17400", "the first of 1,000 free ports"),
    Flag::new("dir", Kind::Text, "", "the directory for data, instead of target/compare"),
    Flag::new("output", Kind::Text, "", "the directory for the record and chart, instead of --dir"),
    Flag::new("memory-disk", Kind::Switch, "", "accept a file system in memory as --dir"),
];

/// The flags whose default an environment variable replaces.
const VARIABLES: [(&str, &str); 6] = [
    ("seconds", "SECONDS_A_ROW"),
    ("connections", "CONNECTIONS"),
    ("engines", "ENGINES"),
    ("unsynced", "UNSYNCED"),
    ("python", "PYTHON"),
    ("port", "PORT"),
];

impl Flag {
    pub(super) const fn new(
        name: &'static str,
        kind: Kind,
        default: &'static str,
        about: &'static str,
    ) -> Self {
        Self { name, kind, default, about }
    }

    /// Returns the flag for the parser, with the default that `environment` may have replaced.
    pub(super) fn argument(&self, environment: impl Fn(&str) -> Option<String>) -> Arg {
        let flag = *self;
        let mut argument = Arg::new(self.name).long(self.name).help(self.about);
        if let Some(variable) = self.variable() {
            argument = argument.help(format!("{} [${variable}]", self.about));
        }
        let replaced = self.variable().and_then(environment).filter(|value| !value.is_empty());
        let default = replaced.unwrap_or_else(|| self.default.to_owned());
        if !default.is_empty() {
            argument = argument.default_value(&*default.leak());
        }
        argument = argument.value_parser(move |value: &str| flag.check(value));
        match self.kind {
            Kind::Switch => argument.action(ArgAction::Set).num_args(0).default_missing_value("on"),
            Kind::AtLeast(_) => argument.value_name("N"),
            Kind::Numbers => argument.value_name("N,.."),
            Kind::Text => argument.value_name("TEXT"),
        }
    }

    fn variable(&self) -> Option<&'static str> {
        VARIABLES.iter().find(|(name, _)| *name == self.name).map(|(_, variable)| *variable)
    }

    fn check(&self, value: &str) -> Result<String, String> {
        let is_at_least = |text: &str, min| text.parse::<u64>().is_ok_and(|number| number >= min);
        let expected = match self.kind {
            Kind::AtLeast(min) if !is_at_least(value, min) => format!("a number of {min} or more"),
            Kind::Numbers if !split(value).all(|item| is_at_least(item, 1)) => {
                "a list of numbers above 0".to_owned()
            }
            _ if value.is_empty() => "a value".to_owned(),
            _ => return Ok(value.to_owned()),
        };
        Err(format!("it needs {expected}"))
    }
}

/// The checked value of each flag that has one.
#[derive(Debug)]
pub(super) struct Options(BTreeMap<String, String>);

impl Options {
    /// Collects the values that the parser has found.
    pub(super) fn of(matches: &ArgMatches) -> Self {
        let named = |name: &str| Some((name.to_owned(), matches.get_one::<String>(name)?.clone()));
        Self(matches.ids().filter_map(|id| named(id.as_str())).collect())
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        self.text(name).into_iter().flat_map(split).map(str::to_owned).collect()
    }

    pub(super) fn numbers(&self, name: &str) -> Vec<u64> {
        self.list(name).iter().filter_map(|item| item.parse().ok()).collect()
    }

    /// Returns 0 for a flag without a value.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.numbers(name).first().copied().unwrap_or(0)
    }

    pub(super) fn seconds(&self, name: &str) -> Duration {
        Duration::from_secs(self.number(name))
    }

    pub(super) fn json(&self) -> Value {
        json!(self.0)
    }
}

/// Splits a list at commas and at spaces.
fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ']).filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{
        super::{SCENARIOS, command},
        *,
    };

    fn parse(line: &str) -> Result<Options, clap::Error> {
        let environment = |name: &str| (name == "CONNECTIONS").then(|| "1 8".to_owned());
        let scenario = SCENARIOS[0].name;
        let arguments = [scenario].into_iter().chain(line.split_whitespace());
        let matches = command(environment).try_get_matches_from(arguments)?;
        Ok(Options::of(matches.subcommand_matches(scenario).unwrap()))
    }

    #[test]
    fn a_flag_overrides_its_variable_which_overrides_the_default() {
        let options = parse("--rounds 2 --memory-disk").unwrap();
        assert_eq!((options.number("rounds"), options.number("seconds")), (2, 10));
        assert_eq!(options.numbers("connections"), [1, 8]);
        assert!(options.text("memory-disk").is_some() && options.text("baseline").is_none());
        assert_eq!(parse("--connections 3,4").unwrap().numbers("connections"), [3, 4]);
    }

    #[test]
    fn an_unknown_flag_or_an_invalid_value_is_refused() {
        for line in ["--connections 1,0", "--rounds 0", "--seconds", "--seconds x", "--fast 1"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn every_scenario_has_valid_defaults_and_takes_rounds_and_seconds() {
        for scenario in &SCENARIOS {
            for line in ["", "--rounds 1 --seconds 1"] {
                let arguments = [scenario.name].into_iter().chain(line.split_whitespace());
                let options = command(|_name| None).try_get_matches_from(arguments);
                assert!(options.is_ok(), "{}: {options:?}", scenario.name);
            }
        }
    }
}

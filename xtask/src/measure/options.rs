//! The flags of a scenario, and the environment variables that set their defaults.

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

    /// Returns the flag's line in the help text.
    pub(super) fn help(&self) -> String {
        let placeholder = match self.kind {
            Kind::Switch => "",
            Kind::AtLeast(_) => "N",
            Kind::Numbers => "N,..",
            Kind::Text => "TEXT",
        };
        let mut line = format!("  {:<20}{}", format!("--{} {placeholder}", self.name), self.about);
        if !self.default.is_empty() {
            line += &format!(" [default: {}]", self.default);
        }
        if let Some(variable) = self.variable() {
            line += &format!(" [${variable}]");
        }
        line + "\n"
    }

    fn variable(&self) -> Option<&'static str> {
        VARIABLES.iter().find(|(name, _)| *name == self.name).map(|(_, variable)| *variable)
    }

    fn check(&self, value: &str) -> Result<(), String> {
        let is_at_least = |text: &str, min| text.parse::<u64>().is_ok_and(|number| number >= min);
        let expected = match self.kind {
            Kind::AtLeast(min) if !is_at_least(value, min) => format!("a number of {min} or more"),
            Kind::Numbers if !split(value).all(|item| is_at_least(item, 1)) => {
                "a list of numbers above 0".to_owned()
            }
            _ => return Ok(()),
        };
        Err(format!("--{} needs {expected}, not `{value}`", self.name))
    }
}

/// The checked value of each flag that has one.
#[derive(Debug)]
pub(super) struct Options(BTreeMap<&'static str, String>);

impl Options {
    /// Parses `arguments`. A flag overrides its environment variable, which overrides the default.
    pub(super) fn parse(
        flags: &[Flag],
        arguments: &[String],
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let flags = [flags, &COMMON].concat();
        let mut values = BTreeMap::new();
        for flag in &flags {
            let value = flag.variable().and_then(&environment).filter(|value| !value.is_empty());
            values.insert(flag.name, value.unwrap_or_else(|| flag.default.to_owned()));
        }
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let flag = flags.iter().find(|flag| argument.strip_prefix("--") == Some(flag.name));
            let flag = flag.ok_or(format!("unknown option {argument}"))?;
            let value = match flag.kind {
                Kind::Switch => Some("on"),
                _ => arguments.next().map(String::as_str).filter(|value| !value.is_empty()),
            };
            values.insert(flag.name, value.ok_or(format!("{argument} needs a value"))?.to_owned());
        }
        values.retain(|_, value| !value.is_empty());
        for flag in &flags {
            values.get(flag.name).map_or(Ok(()), |value| flag.check(value))?;
        }
        Ok(Self(values))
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
    use super::{super::SCENARIOS, *};

    fn parse(line: &str) -> Result<Options, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let environment = |name: &str| (name == "CONNECTIONS").then(|| "1 8".to_owned());
        Options::parse(SCENARIOS[0].flags, &arguments, environment)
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
        let arguments = ["--rounds", "1", "--seconds", "1"].map(str::to_owned);
        for scenario in &SCENARIOS {
            for arguments in [&[], &arguments[..]] {
                let options = Options::parse(scenario.flags, arguments, |_| None);
                assert!(options.is_ok(), "{}: {options:?}", scenario.name);
            }
        }
    }
}

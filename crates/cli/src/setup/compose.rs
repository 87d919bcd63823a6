//! The Compose files that describe a program, and the options that they set.
//!
//! The keys of `x-quorate` go through the parser of the options, so both take the same values. The
//! command line then wins over them.

use super::{AnswerArguments, OutboxArguments, ProgramArguments, agreement::names_users_file};
use crate::{Console, Failure};
use clap::{Arg, Args as _, FromArgMatches as _};
use indicatif::ProgressBar;
use quorate_compose::{Application, Caller, Error};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The options that the services' own keys replace. Some name paths of this machine.
pub(crate) const OF_SERVICES: [&str; 9] =
    ["image", "with", "with_run", "volume", "service_port", "user", "run", "files", "root"];

pub(crate) const WHOLE_VERSION: &str = "a Compose file is a whole version, so omit --again, \
    --run, --service, --files, --root and the options for images";

/// These name paths too, but the command line may have them beside a Compose file.
const OF_MACHINE: [&str; 2] = ["env_file", "dump"];

#[derive(clap::Args)]
pub(crate) struct ComposeArguments {
    /// Compose files, of which later ones override earlier ones, or one file of `quorate pack`.
    /// --env-file then replaces their .env
    #[arg(value_name = "FILE", group = "program", conflicts_with_all = OF_SERVICES)]
    #[arg(conflicts_with = "service")]
    pub(crate) compose: Vec<PathBuf>,
}

/// The options that can be keys at the top of `x-quorate`.
#[derive(clap::Args)]
pub(crate) struct Keys {
    #[command(flatten)]
    pub(crate) program: ProgramArguments,
    #[command(flatten)]
    pub(crate) answers: AnswerArguments,
    #[command(flatten)]
    pub(crate) outbox: OutboxArguments,
}

impl Keys {
    pub(crate) fn of(application: Option<&Application>) -> Result<Self, Failure> {
        let options = application.iter().flat_map(|application| &application.options);
        let keys = Self::parse(options.map(|(name, values)| (&**name, &**values)));
        keys.map_err(|cause| Failure::usage("compose", format!("in x-quorate, {cause}")))
    }

    fn parse<'a>(keys: impl IntoIterator<Item = (&'a str, &'a [String])>) -> Result<Self, String> {
        let (parser, mut words) = (parser(), vec!["a service".to_owned()]);
        for (name, values) in keys {
            let keys = || parser.get_arguments().filter(is_key);
            let Some(option) = keys().find(|option| option.get_long() == Some(name)) else {
                let names = Vec::from_iter(keys().filter_map(Arg::get_long)).join(", ");
                return Err(format!("the keys at the top are serve, {names}"));
            };
            words.extend(words_of(option, values)?);
        }
        let parsed = parser.try_get_matches_from(words).and_then(|it| Self::from_arg_matches(&it));
        parsed.map_err(|error| cause_of(&error))
    }
}

/// Gives an option the value of its key, unless the command line has it.
pub(crate) fn fill<T: Default + PartialEq>(option: &mut T, key: T) {
    if *option == T::default() {
        *option = key;
    }
}

/// Reads Compose files, or one packed file. With any, it takes `env_file` in place of their `.env`.
pub(crate) fn read(
    files: &[PathBuf],
    env_file: &mut Option<PathBuf>,
    console: &Console,
) -> Result<Option<Application>, Failure> {
    let Some((first, later)) = files.split_first() else { return Ok(None) };
    console.set_detail(Some("reading the Compose files and their images".to_owned()));
    let read = Application::read(first, later, env_file.take().as_deref(), &Terminal(console));
    console.set_detail(None);
    read.map(Some).map_err(refusal)
}

pub(crate) fn refusal(error: Error) -> Failure {
    match error {
        Error::Problems(_) => Failure::usage(error.code(), error),
        Error::Image { .. } | Error::Packed { .. } => Failure::failed(error.code(), error),
    }
}

/// Whether a name is that of a Compose file or of a packed one.
pub(crate) fn has_compose_name(path: &Path) -> bool {
    let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
    ["yaml", "yml", "version"].iter().any(|known| ending == *known)
}

struct Terminal<'a>(&'a Console);

impl Caller for Terminal<'_> {
    fn shell(&self) -> BTreeMap<String, String> {
        let texts = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            name.into_string().ok().zip(value.into_string().ok())
        };
        std::env::vars_os().filter_map(texts).collect()
    }

    fn check_option(&self, name: &str, values: &[String]) -> Result<(), String> {
        check_option(name, values)
    }

    fn note(&self, text: &str) {
        if self.0.is_json() {
            self.0.warning("compose", text);
        } else {
            self.0.note(format_args!("note: {text}"));
        }
    }

    fn progress_bar(&self, bytes: u64) -> ProgressBar {
        self.0.progress_bar(bytes, "{wide_bar} {bytes}/{total_bytes}, {eta} left")
    }
}

/// Returns a parser for all options of a program.
fn parser() -> clap::Command {
    let command = clap::Command::new("x-quorate").no_binary_name(true).disable_help_flag(true);
    Keys::augment_args(command.arg(Arg::new("service").hide(true)))
}

fn is_key(option: &&Arg) -> bool {
    let id = option.get_id().as_str();
    option.get_long().is_some() && !OF_SERVICES.contains(&id) && !OF_MACHINE.contains(&id)
}

fn check_option(name: &str, values: &[String]) -> Result<(), String> {
    let names_file = |kind: &String| kind.contains('=');
    if name == "destination" && values.iter().skip(2).step_by(3).any(names_file) {
        return Err("`policy=` names a file of this machine, so pass it as --destination".into());
    }
    if name == "users" && values.iter().any(|value| names_users_file(value)) {
        return Err("expected the organisations themselves, or `none`".into());
    }
    Keys::parse([(name, values)]).map(drop)
}

/// Returns the parser's complaint as one line, without its usage.
fn cause_of(error: &clap::Error) -> String {
    let text = error.to_string();
    let cause = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    Vec::from_iter(cause.split_whitespace()).join(" ").replace(char::is_control, "?")
}

/// Returns the arguments that give an option these values.
fn words_of(option: &Arg, values: &[String]) -> Result<Vec<String>, String> {
    let name = format!("--{}", option.get_long().unwrap_or_default());
    if !option.get_action().takes_values() {
        return match &*values.concat().to_ascii_lowercase() {
            "true" => Ok(vec![name]),
            "false" => Ok(Vec::new()),
            _ => Err("expected true or false".to_owned()),
        };
    }
    match option.get_num_args().map_or(1, |range| range.min_values()) {
        1 => Ok(values.iter().map(|value| format!("{name}={value}")).collect()),
        count if values.len().is_multiple_of(count) => Ok(values
            .chunks(count)
            .flat_map(|words| [&name].into_iter().chain(words))
            .cloned()
            .collect()),
        count => Err(format!("expected lists of {count} values")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A packed file may set each of these at another organisation, so none may name a path.
    #[test]
    fn only_these_options_are_keys() {
        let parser = parser();
        let keys = Vec::from_iter(parser.get_arguments().filter(is_key).filter_map(Arg::get_long));
        let expected = "checkpoint-entries dump-entries ready-output start-wait-ms start-time \
            call-timeout read-route agree edition own-port mail users replace-text replace-json \
            canonical-json volatile-field request-field response-field outbox destination";
        assert_eq!(keys.join(" "), expected);
    }

    #[test]
    fn no_value_of_a_key_becomes_another_option() {
        let check = |name, values: &str| {
            check_option(name, &Vec::from_iter(values.split(' ').map(str::to_owned)))
        };
        assert_eq!(check("ready-output", "--unchecked"), Ok(()));
        assert_eq!(check("replace-text", "/a (b) --c /d (e) f"), Ok(()));
        assert_eq!(check("agree", "trace namespaces"), Ok(()));
        for (name, values, refusal) in [
            ("discard", "/", "the keys at the top are serve, checkpoint-entries"),
            ("env-file", "/etc/shadow", "the keys at the top"),
            ("destination", "a http://a policy=/etc/shadow", "names a file"),
            ("destination", "--outbox --canonical-json --x", "required"),
            ("users", "/etc/shadow", "organisations themselves"),
            ("replace-json", "/a /b", "lists of 3"),
            ("start-time", "soon", "invalid value 'soon'"),
            ("start-time", "1 2", "multiple times"),
            ("outbox", "maybe", "true or false"),
        ] {
            let found = check(name, values).unwrap_err();
            assert!(found.contains(refusal), "{found}");
        }
    }
}

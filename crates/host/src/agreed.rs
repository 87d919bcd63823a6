//! Gives unmodified programs the agreed time and randomness.
//!
//! Environment variables make Python and Node load a small module before the program. While the
//! program handles a request, the standard functions for time and randomness then return agreed
//! values. These derive from `Quorate-Time`, `Quorate-Seed` and a secret that the instances share,
//! so no client can predict a token. The modules are in `crates/host/agreed`.
//!
//! The Python module knows `http.server`, Werkzeug, gunicorn, waitress, cheroot, gevent, uvicorn,
//! hypercorn, Daphne, aiohttp, Tornado and Sanic. Neither module reaches an executable with the
//! interpreter built in. Measured durations are nearly zero, unless they exceed 5 s. ASGI
//! background tasks are safe if they take under a second.
//!
//! Each process gets its own random values. With `trace`, they derive from the current request.
//! Otherwise the module counts each command's starts in `$TMPDIR/.quorate-starts`. Instances may
//! then differ if the program deletes that folder, starts equal commands concurrently, or starts a
//! script in an unordered read. Without `namespaces`, a script that runs as another user cannot
//! read the secret, and fails.
//!
//! The mechanism `java` loads an agent through `JAVA_TOOL_OPTIONS`, which edits only the runtime's
//! classes. It skips an edit that fails, and prints `quorate: skipped`.

mod secret;

pub use quorate_replica::checkpoints::ProgramSecret;
pub use secret::{read_program_secret, save_program_secret};

use crate::LaterEpochs;
use quorate_proof::sha256;
use quorate_types::{Digest, Index, UnixMillis};
use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use thiserror::Error;

/// The folder of the Python modules, and the file that Node loads.
const PYTHON: &str = "python";
const NODE: &str = "node/agreed.cjs";

/// The agent that Java loads. `java/build.sh` builds it from the sources beside it.
const JAVA_AGENT: &str = "agreed.jar";
const JAVA_AGENT_BYTES: &[u8] = include_bytes!("../agreed/java/agreed.jar");

/// The name of the file that holds the secret.
const SECRET: &str = "secret";

/// The file whose presence shows that the counters beside it have not been deleted.
const STARTS_MARKER: &str = ".quorate-starts/intact";

macro_rules! embedded {
    ($($path:literal)*) => {
        &[$(($path, include_str!(concat!("../agreed/", $path)))),*]
    };
}

/// The path and the text of each file of the modules.
const MODULES: &[(&str, &str)] = embedded! {
    "python/sitecustomize.py"
    "python/quorate_agreed/__init__.py"
    "python/quorate_agreed/clock.py"
    "python/quorate_agreed/databases.py"
    "python/quorate_agreed/folders.py"
    "python/quorate_agreed/parallel.py"
    "python/quorate_agreed/randomness.py"
    "python/quorate_agreed/replace.py"
    "python/quorate_agreed/request.py"
    "python/quorate_agreed/servers.py"
    "python/quorate_agreed/start.py"
    "python/quorate_agreed/traced.py"
    "node/agreed.cjs"
    "node/attached.cjs"
    "node/clock.cjs"
    "node/context.cjs"
    "node/randomness.cjs"
    "node/servers.cjs"
    "node/start.cjs"
    "node/stream.cjs"
    "node/timers.cjs"
    "node/traced.cjs"
    "ruby/quorate_agreed.rb"
};

/// From edition 3 on, a traced program gets this file under the name of the one that it replaces.
/// Earlier editions must find the same files as before, because programs can see them.
const TRACED_DATABASES: &[(&str, &str)] = embedded! { "python/quorate_agreed/databases_traced.py" };

/// Likewise, for a program with the mechanism `timers`.
const TIMED_CLOCKS: &[(&str, &str)] =
    embedded! { "python/quorate_agreed/clock_timed.py" "node/clock_timed.cjs" };

/// Likewise, from edition 5 on.
const PRIVATE_TIMERS: &[(&str, &str)] = embedded! { "node/timers_private.cjs" };

/// The values that all instances of the service have in common.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AgreedValues {
    /// The key folder, which holds the secret that all instances share.
    pub keys_dir: PathBuf,
    /// The later epochs, which may have other secrets.
    pub epochs: LaterEpochs,
    /// The seed for random values before the first request. It must differ for each start, unless
    /// every request is replayed after that start. Otherwise a program would give the ids of its
    /// last run to other users.
    pub start_seed: String,
    /// The clock before the first request, in Unix milliseconds.
    pub start_ms: u64,
    /// The name of a further image, which has its own secret.
    pub image: Option<String>,
}

/// The command line and the environment that make a program load the modules.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PreparedCommand {
    /// The command line. If it sets `PYTHONPATH` or `NODE_OPTIONS`, our value is prepended.
    pub command: String,
    /// Variables to add to the environment.
    pub variables: Vec<(&'static str, String)>,
}

impl PreparedCommand {
    /// Also loads the modules that need the tracer. The program sees their folder at `seen`.
    pub(super) fn under_tracer(mut self, seen: &Path) -> Self {
        let ruby = [
            ("RUBYLIB", path_text(&seen.join("ruby")), ":"),
            ("RUBYOPT", "-rquorate_agreed".to_owned(), " "),
        ];
        for (name, value, separator) in ruby {
            self.command = prepend_to_variable(&self.command, name, &value, separator);
            self.variables.push((name, value));
        }
        self.variables.push(("QUORATE_TRACED", "1".to_owned()));
        self
    }

    /// Writes the Java agent into the modules' folder, which the program sees at `seen`.
    pub(super) fn with_java_agent(mut self, folder: &Path, seen: &Path) -> io::Result<Self> {
        let name = "JAVA_TOOL_OPTIONS";
        let path = path_text(&seen.join(JAVA_AGENT));
        if path.contains(['=', '"']) {
            return Err(io::Error::other("Java cannot load an agent from a path with = or \""));
        }
        fs::write(folder.join(JAVA_AGENT), JAVA_AGENT_BYTES)?;
        // Launch scripts may split the variable without removing quotes.
        let quote = if path.contains([' ', '\t', '\'']) { "\"" } else { "" };
        let option = format!("{quote}-javaagent:{path}{quote}");
        self.command = prepend_to_variable(&self.command, name, &option, " ");
        self.variables.push((name, option));
        Ok(self)
    }

    /// Lets untraced processes count their starts in a writable folder, which they see at `seen`.
    pub(super) fn counting_starts(mut self, folder: &Path, seen: &Path) -> io::Result<Self> {
        let marker = folder.join(STARTS_MARKER);
        fs::create_dir_all(marker.parent().unwrap_or(folder))?;
        fs::write(marker, "")?;
        self.variables.push(("QUORATE_STARTS_MARKER", path_text(&seen.join(STARTS_MARKER))));
        Ok(self)
    }
}

/// Leaves SQLite's clock in Python to the tracer, which makes each new connection cheaper.
pub(super) fn use_traced_databases(folder: &Path) -> io::Result<()> {
    replace_modules(folder, TRACED_DATABASES, "_traced")
}

/// Leaves the clocks to the tracer, in a folder that has the modules.
pub(super) fn use_timed_clocks(folder: &Path) -> io::Result<()> {
    replace_modules(folder, TIMED_CLOCKS, "_timed")
}

/// Keeps the time of Node's timers from the code that does not wait for them.
pub(super) fn use_private_timers(folder: &Path) -> io::Result<()> {
    replace_modules(folder, PRIVATE_TIMERS, "_private")
}

fn replace_modules(folder: &Path, modules: &[(&str, &str)], suffix: &str) -> io::Result<()> {
    modules
        .iter()
        .try_for_each(|(path, text)| fs::write(folder.join(path.replace(suffix, "")), text))
}

/// Stops or resumes the counting of starts in a folder. A script that an unordered read starts must
/// not be counted, because it would reveal the values of the next ordered one.
pub(super) fn set_counting(folder: &Path, counts: bool) {
    let marker = folder.join(STARTS_MARKER);
    let hidden = marker.with_extension("hidden");
    // A program without the marker counts nothing anyway.
    let _ = if counts { fs::rename(hidden, marker) } else { fs::rename(marker, hidden) };
}

/// The reason why a program cannot get the agreed values.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum AgreedError {
    /// The replicas are still generating the secret, or a sequencer has not received it yet.
    #[error(
        "the service's program waits for the common secret: start every replica at least once \
         (sequencers get it from running replicas)"
    )]
    NoSecretYet,
    /// The secret cannot be read.
    #[error("cannot read the common secret of the instances: {0}")]
    Secret(String),
    /// The modules cannot be written.
    #[error("{}: {reason}", path.display())]
    Files {
        /// The folder of the modules.
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
}

impl AgreedError {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoSecretYet | Self::Secret(_) => "agreed-secret",
            Self::Files { .. } => "agreed-files",
        }
    }
}

impl AgreedValues {
    /// Returns the values for a program that starts before the first request of the log.
    #[must_use]
    pub fn at_genesis(keys_dir: PathBuf, genesis_ms: u64) -> Self {
        Self {
            keys_dir,
            epochs: LaterEpochs::default(),
            start_seed: "genesis".to_owned(),
            start_ms: genesis_ms,
            image: None,
        }
    }

    /// Returns the values for a program that resumes with kept files, and executes every request
    /// from there on. The seed names the entry or the position at which it resumes.
    pub(super) fn resuming_at(self, start_seed: String, time: UnixMillis) -> Self {
        Self { start_seed, start_ms: time.0, ..self }
    }

    /// Takes the secret of the epoch that holds the entry before `next`, or that restarts the
    /// program there. The seed names the last epoch that did so, because another log may resume at
    /// the same entry.
    pub(super) fn in_epoch_before(mut self, next: Index) -> Self {
        let epochs = self.epochs.get();
        let begun = || {
            epochs
                .iter()
                .filter(|epoch| epoch.first < next || epoch.restarts && epoch.first == next)
        };
        if let Some(epoch) = begun().next_back() {
            self.keys_dir.clone_from(&epoch.secret_dir);
        }
        if let Some(epoch) = begun().rfind(|epoch| epoch.restarts) {
            self.start_seed = format!("{} policy {}", self.start_seed, epoch.policy.digest());
        }
        self
    }

    /// Returns the time of the clock before the first request.
    pub(super) fn start_time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.start_ms)
    }

    pub(super) fn secret(&self) -> Result<ProgramSecret, AgreedError> {
        let mut values = read_program_secret(&self.keys_dir)?;
        if let Some(name) = &self.image {
            values.secret =
                sha256(&[b"quorate-image/1", &values.secret[..], name.as_bytes()].concat()).0;
        }
        Ok(values)
    }

    /// Writes the modules into a folder that only the program may read. Returns how to start the
    /// program so that it loads them.
    ///
    /// # Errors
    /// [`AgreedError`]. The program must not start then, because it would disagree with the others.
    pub fn prepare(&self, folder: &Path, command: &str) -> Result<PreparedCommand, AgreedError> {
        self.prepare_seen_at(folder, folder, command, NodeQuotes::Always)
    }

    /// Like [`Self::prepare`], for a program that sees the folder at another path.
    pub(super) fn prepare_seen_at(
        &self,
        folder: &Path,
        seen: &Path,
        command: &str,
        quotes: NodeQuotes,
    ) -> Result<PreparedCommand, AgreedError> {
        let secret = self.secret()?;
        write_modules(folder, &secret).map_err(|error| AgreedError::Files {
            path: folder.to_owned(),
            reason: error.to_string(),
        })?;
        let python = path_text(&seen.join(PYTHON));
        let node = format!("--require {}", quotes.apply(&path_text(&seen.join(NODE))));
        let loaders = [("PYTHONPATH", python, ":"), ("NODE_OPTIONS", node, " ")];
        let mut variables = vec![
            ("PYTHONHASHSEED", secret.hash_seed.to_string()),
            ("QUORATE_SECRET_FILE", path_text(&seen.join(SECRET))),
            ("QUORATE_START_SEED", self.start_seed.clone()),
            ("QUORATE_START_TIME", self.start_ms.to_string()),
        ];
        let mut command = command.to_owned();
        for (name, value, separator) in loaders {
            command = prepend_to_variable(&command, name, &value, separator);
            variables.push((name, value));
        }
        Ok(PreparedCommand { command, variables })
    }
}

fn write_modules(folder: &Path, secret: &ProgramSecret) -> io::Result<()> {
    if folder.to_string_lossy().contains(':') {
        // `PYTHONPATH` is separated by colons, and cannot escape one.
        return Err(io::Error::other("Python cannot load modules from a path with a colon"));
    }
    quorate_system::files::ignore_not_found(fs::remove_dir_all(folder))?;
    for (path, text) in MODULES {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap_or(folder))?;
        fs::write(path, text)?;
    }
    let secret = Digest(secret.secret).to_string();
    let path = folder.join(SECRET);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(secret.as_bytes())
}

fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// When a path in `NODE_OPTIONS` is quoted.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum NodeQuotes {
    Always,
    IfNeeded,
}

impl NodeQuotes {
    fn apply(self, path: &str) -> String {
        if self == Self::IfNeeded && !path.contains([' ', '"', '\\']) {
            return path.to_owned();
        }
        format!("\"{}\"", path.replace('\\', r"\\").replace('"', "\\\""))
    }
}

/// Prepends `value` to each assignment to the variable `name` in a command line. This works because
/// the shell joins adjacent strings, however they are quoted.
fn prepend_to_variable(command: &str, name: &str, value: &str, separator: &str) -> String {
    let mut result = String::new();
    let mut rest = command;
    let assignment = format!("{name}=");
    while let Some(at) = rest.find(&assignment) {
        let (before, after) = rest.split_at(at + assignment.len());
        result.push_str(before);
        let is_in_longer_name =
            before[..at].ends_with(|it: char| !it.is_whitespace() && !";&|(".contains(it));
        if !is_in_longer_name {
            result.push_str(&format!("'{}{separator}'", value.replace('\'', r"'\''")));
        }
        rest = after;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_crypto::{CommonSecret, SecretShare};
    use std::{os::unix::fs::PermissionsExt as _, process::Command};

    /// Creates a key folder with a secret, and values that refer to it.
    fn agreed() -> (tempfile::TempDir, AgreedValues) {
        let keys_dir = tempfile::tempdir().unwrap();
        CommonSecret::from_shares([&SecretShare::generate().unwrap()])
            .create(keys_dir.path())
            .unwrap();
        let path = keys_dir.path().to_owned();
        (
            keys_dir,
            AgreedValues {
                keys_dir: path,
                epochs: LaterEpochs::default(),
                start_seed: "chain".to_owned(),
                start_ms: 1_700_000_000_000,
                image: None,
            },
        )
    }

    /// Prepares and runs a command line, and returns its output.
    fn output_of(folder: &Path, command: &str) -> String {
        let (_keys, agreed) = agreed();
        let PreparedCommand { command, variables } = agreed.prepare(folder, command).unwrap();
        let output = Command::new("sh").arg("-c").arg(command).envs(variables).output().unwrap();
        String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap()
    }

    #[test]
    fn every_file_of_the_modules_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("agreed");
        let mut folders = Vec::from(["python", "node", "ruby"].map(|it| root.join(it)));
        let mut found = Vec::new();
        while let Some(folder) = folders.pop() {
            for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
                let is_source =
                    path.extension().is_some_and(|it| it == "py" || it == "cjs" || it == "rb");
                if path.is_dir() {
                    folders.push(path);
                } else if is_source {
                    found.push(path.strip_prefix(&root).unwrap().to_owned());
                }
            }
        }
        found.sort();
        let all = MODULES.iter().chain(TRACED_DATABASES).chain(TIMED_CLOCKS).chain(PRIVATE_TIMERS);
        let mut embedded: Vec<_> = all.map(|(path, _)| PathBuf::from(path)).collect();
        embedded.sort();
        assert_eq!(found, embedded);
    }

    #[test]
    fn the_programs_secret_is_private_and_differs_from_the_replicas_secret() {
        let folder = tempfile::tempdir().unwrap();
        let (keys_dir, agreed) = agreed();
        // The second start finds the files of the first.
        for _ in 0..2 {
            agreed.prepare(folder.path(), "").unwrap();
        }
        let file = folder.path().join(SECRET);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let written = fs::read_to_string(file).unwrap();
        let common = fs::read_to_string(keys_dir.path().join("common.key")).unwrap();
        assert!(written.len() == 64 && !common.contains(&written));
    }

    #[test]
    fn a_sequencers_program_gets_the_values_of_a_replicas_program() {
        let folder = tempfile::tempdir().unwrap();
        let (_keys, replica) = agreed();
        let keys_dir = tempfile::tempdir().unwrap();
        let secret = read_program_secret(&replica.keys_dir).unwrap();
        save_program_secret(keys_dir.path(), &secret).unwrap();
        let sequencer = AgreedValues { keys_dir: keys_dir.path().to_owned(), ..replica.clone() };
        let [one, other] = [replica, sequencer].map(|agreed| {
            let prepared = agreed.prepare(folder.path(), "run").unwrap();
            (prepared, fs::read_to_string(folder.path().join(SECRET)).unwrap())
        });
        assert_eq!(one, other);
    }

    #[test]
    fn the_modules_are_prepended_to_variables_that_a_command_line_sets() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("it's one");
        let paths = "env PYTHONPATH=\"my lib\" sh -c 'echo \"$PYTHONPATH\"'";
        let python = folder.join("python");
        assert_eq!(output_of(&folder, paths), format!("{}:my lib\n", python.display()));
        let both =
            "MY_PYTHONPATH=a; NODE_OPTIONS='--no-warnings'; echo $MY_PYTHONPATH $NODE_OPTIONS";
        let node = folder.join("node/agreed.cjs");
        assert_eq!(
            output_of(&folder, both),
            format!("a --require \"{}\" --no-warnings\n", node.display())
        );
    }

    #[test]
    fn a_missing_secret_or_a_colon_in_the_folder_prevents_the_start() {
        let (keys_dir, agreed) = agreed();
        assert_eq!(agreed.prepare(Path::new("/a:b"), "").unwrap_err().code(), "agreed-files");
        fs::remove_file(keys_dir.path().join("common.key")).unwrap();
        let error = agreed.prepare(&keys_dir.path().join("agreed"), "").unwrap_err();
        assert_eq!(error.code(), "agreed-secret");
    }
}

//! The variables that a program gets: few, and the same at all replicas but for folders and port,
//! since whatever a program reads of its surroundings can show in its answers.

use super::files;
use std::{ffi::OsString, path::Path};

/// What every program gets.
const FIXED: &[(&str, &str)] = &[
    ("TZ", "UTC"),
    ("LANG", "C.UTF-8"),
    ("LC_ALL", "C.UTF-8"),
    ("HOST", "127.0.0.1"),
    // The order of sets and maps.
    ("PYTHONHASHSEED", "0"),
    ("PERL_HASH_SEED", "0"),
    // An instance has one request at a time: more threads would idle, and end their work in any
    // order.
    ("GOMAXPROCS", "1"),
    // Lines appear in the log when they are written.
    ("PYTHONUNBUFFERED", "1"),
    // The program's folder may be linked, and is then read-only.
    ("PYTHONDONTWRITEBYTECODE", "1"),
    // Git packs alike each time, and tidies up before it answers and not beside later requests.
    ("GIT_CONFIG_COUNT", "2"),
    ("GIT_CONFIG_KEY_0", "pack.threads"),
    ("GIT_CONFIG_VALUE_0", "1"),
    ("GIT_CONFIG_KEY_1", "gc.autoDetach"),
    ("GIT_CONFIG_VALUE_1", "false"),
    // No questions to the network or to a person.
    ("NO_UPDATE_NOTIFIER", "1"),
    ("CI", "1"),
];

/// What says where tools are installed; taken from the replica's own environment.
const INHERITED: &[&str] = &["LD_LIBRARY_PATH", "VIRTUAL_ENV", "JAVA_HOME", "NODE_PATH"];

/// Where programs are looked for if the replica itself has no list.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// All of them, for a program with this private folder and port.
pub(super) fn variables(home: &Path, port: u16) -> Vec<(OsString, OsString)> {
    let mut all: Vec<(OsString, OsString)> =
        FIXED.iter().map(|(name, value)| (name.into(), value.into())).collect();
    for name in INHERITED {
        if let Some(value) = std::env::var_os(name) {
            all.push((name.into(), value));
        }
    }
    let user = std::env::var_os("HOME").unwrap_or_default();
    all.extend([
        ("PATH".into(), std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into())),
        ("PORT".into(), port.to_string().into()),
        ("HOME".into(), files::user_home(home).into()),
        ("TMPDIR".into(), files::temporary(home).into()),
        ("PWD".into(), files::work(home).into()),
        // Where `pip install --user` puts packages.
        ("PYTHONUSERBASE".into(), Path::new(&user).join(".local").into()),
    ]);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_variable_is_set_twice_and_folders_are_private() {
        let all = variables(Path::new("/private"), 9000);
        let mut names: Vec<_> = all.iter().map(|(name, _)| name.clone()).collect();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), all.len());
        let value = |name: &str| all.iter().find(|one| one.0 == name).unwrap().1.clone();
        assert_eq!(value("PORT"), "9000");
        for name in ["HOME", "TMPDIR", "PWD"] {
            assert!(Path::new(&value(name)).starts_with("/private"), "{name}");
        }
    }
}

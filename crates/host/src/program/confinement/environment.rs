//! The environment variables of a program. There are few, and except for the folders and the port
//! they are equal at all replicas, because anything that a program reads can show in its responses.

use quorate_sandbox::INHERITED;
use quorate_version::{Profile, layout, subnet::Peer};
use std::{ffi::OsString, path::Path};

/// The variables that have the same value for every program.
const FIXED: &[(&str, &str)] = &[
    ("TZ", "UTC"),
    ("LANG", "C.UTF-8"),
    ("LC_ALL", "C.UTF-8"),
    ("HOST", "127.0.0.1"),
    // These fix the iteration order of sets and maps.
    ("PYTHONHASHSEED", "0"),
    ("PERL_HASH_SEED", "0"),
    // An instance handles one request at a time. More threads would only idle, and finish their
    // work in an unpredictable order.
    ("GOMAXPROCS", "1"),
    // Lines appear in the log as soon as they are written.
    ("PYTHONUNBUFFERED", "1"),
    // The program's folder may be linked, and is then read-only.
    ("PYTHONDONTWRITEBYTECODE", "1"),
    // Git packs deterministically, and never collects garbage in the background.
    ("GIT_CONFIG_COUNT", "2"),
    ("GIT_CONFIG_KEY_0", "pack.threads"),
    ("GIT_CONFIG_VALUE_0", "1"),
    ("GIT_CONFIG_KEY_1", "gc.autoDetach"),
    ("GIT_CONFIG_VALUE_1", "false"),
    // Tools must not check for updates or prompt a user.
    ("NO_UPDATE_NOTIFIER", "1"),
    ("CI", "1"),
];

/// An image was built for a container, which has none of these.
const OMITTED_IN_IMAGES: [&str; 5] = ["CI", "HOST", "LC_ALL", "PORT", "PWD"];

/// From edition 4 on, it lacks these too. `TMPDIR` would lead past a volume at `/tmp`.
const SURROUNDINGS: [&str; 3] = ["LANG", "TMPDIR", "TZ"];

/// The search path if the replica has no `PATH`.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// The search path in a version's own root.
const ROOT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns all variables for a program with this private folder and port.
pub(crate) fn variables(home: &Path, port: u16, rules: &Profile) -> Vec<(OsString, OsString)> {
    let mut all: Vec<(OsString, OsString)> =
        FIXED.iter().map(|(name, value)| (name.into(), value.into())).collect();
    if rules.behaviour().rounds_equally {
        // The C library's functions round differently on processors with these instructions.
        all.push(("GLIBC_TUNABLES".into(), "glibc.cpu.hwcaps=-FMA,-FMA4".into()));
    }
    all.extend([
        ("PORT".into(), port.to_string().into()),
        ("HOME".into(), layout::user_home(home).into()),
        ("TMPDIR".into(), layout::temporary(home).into()),
        ("PWD".into(), layout::work(home).into()),
    ]);
    if rules.image.is_some() {
        all.retain(|(name, _)| OMITTED_IN_IMAGES.iter().all(|omitted| name != omitted));
    }
    if rules.behaviour().has_own_surroundings {
        all.retain(|(name, _value)| SURROUNDINGS.iter().all(|omitted| name != omitted));
    }
    if rules.behaviour().has_bridge_peer {
        // Otherwise gunicorn and uvicorn would ignore the proxy headers, and make `http` links.
        let Peer { v4, v6 } = Peer::of(rules.behaviour());
        let peers = format!("127.0.0.1,{v4},::ffff:{v4},{v6}");
        all.push(("FORWARDED_ALLOW_IPS".into(), peers.into()));
    }
    if rules.root.is_some() {
        all.push(("PATH".into(), ROOT_PATH.into()));
        return all;
    }
    for name in INHERITED {
        if let Some(value) = std::env::var_os(name) {
            all.push((name.into(), value));
        }
    }
    let user = std::env::var_os("HOME").unwrap_or_default();
    all.extend([
        ("PATH".into(), std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into())),
        // `pip install --user` puts packages there.
        ("PYTHONUSERBASE".into(), Path::new(&user).join(".local").into()),
    ]);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_variable_is_set_twice_and_folders_are_private() {
        let all = variables(Path::new("/private"), 9000, &Profile::NEWEST);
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

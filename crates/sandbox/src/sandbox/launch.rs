//! Carries a version's own variables past the guard.
//!
//! The guard is not confined, so `LD_LIBRARY_PATH=.` would make it load the program's files beside
//! the keys. `ps` shows its arguments. So they travel in one variable that only init unpacks.

use std::{collections::BTreeMap, io, process::Command};

const CARRIER: &str = "QUORATE_VARIABLES";

/// The variables that a version cannot change, because instances would differ.
const FIXED: [&str; 1] = ["GLIBC_TUNABLES"];

/// The variables that load the agreed modules, each with the separator of its list.
const LOADERS: [(&str, &str); 5] = [
    ("PYTHONPATH", ":"),
    ("NODE_OPTIONS", " "),
    ("RUBYLIB", ":"),
    ("RUBYOPT", " "),
    ("JAVA_TOOL_OPTIONS", " "),
];

/// Returns the variable for the guard, if one is needed. The `agreed` variables come first in a
/// list, and otherwise replace the version's `own`.
pub fn pack(
    mut own: BTreeMap<String, String>,
    agreed: &[(&'static str, String)],
) -> Option<(&'static str, String)> {
    own.retain(|name, _| !FIXED.contains(&name.as_str()));
    for (name, value) in agreed {
        if let Some(rest) = own.remove(*name)
            && !rest.is_empty()
            && let Some((_, separator)) = LOADERS.iter().find(|(loader, _)| loader == name)
        {
            own.insert((*name).to_owned(), format!("{value}{separator}{rest}"));
        }
    }
    (!own.is_empty()).then(|| (CARRIER, serde_json::json!(own).to_string()))
}

/// Gives a command the variables that this process has carried.
pub(crate) fn unpack(command: &mut Command) -> io::Result<()> {
    let Ok(packed) = std::env::var(CARRIER) else { return Ok(()) };
    command.env_remove(CARRIER).envs(serde_json::from_str::<BTreeMap<String, String>>(&packed)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_extends_the_agreed_lists_and_changes_no_other_agreed_variable() {
        let names = ["A", "GLIBC_TUNABLES", "PYTHONHASHSEED", "PYTHONPATH"];
        let own = names.map(|name| (name.to_owned(), "own".to_owned())).into();
        let agreed = ["PYTHONHASHSEED", "PYTHONPATH", "RUBYLIB"].map(|name| (name, "ours".into()));
        let expected = r#"{"A":"own","PYTHONPATH":"ours:own"}"#.to_owned();
        assert_eq!(pack(own, &agreed), Some((CARRIER, expected)));
        assert_eq!(pack(BTreeMap::new(), &agreed), None);
    }
}

//! Modules that make an unchanged program tell the gate which request each statement belongs to.
//!
//! Environment variables make Python and Node load a small module before the program. The modules
//! are in `crates/session/program`, and document how they work. They need the modules for agreed
//! time and randomness.

use std::{fs, io, path::Path};

macro_rules! embedded {
    ($($path:literal)*) => {
        &[$(($path, include_str!(concat!("../program/", $path)))),*]
    };
}

/// The path and the text of each file.
const MODULES: &[(&str, &str)] = embedded! {
    "python/sitecustomize.py"
    "python/quorate_session/__init__.py"
    "python/quorate_session/drivers.py"
    "node/session.cjs"
};

/// Writes the modules into a folder. Returns a command line that makes the program load them.
pub fn prepare(dir: &Path, line: &str) -> io::Result<String> {
    for (path, text) in MODULES {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        fs::write(path, text)?;
    }
    let dir = dir.to_string_lossy();
    if dir.contains(['\'', '"', ':', '\\']) {
        return Err(io::Error::other("the path must not contain quotes, colons or backslashes"));
    }
    let variables = [
        ("PYTHONPATH", format!("{dir}/python"), ":"),
        ("NODE_OPTIONS", format!("--require \"{dir}/node/session.cjs\""), " "),
    ];
    let mut line = line.to_owned();
    let mut exports = String::new();
    for (name, value, separator) in variables {
        line = prepend_to_variable(&line, name, &format!("'{value}{separator}'"));
        exports.push_str(&format!("export {name}='{value}'; "));
    }
    Ok(exports + &line)
}

/// Prepends `value` to each assignment of the variable `name` in a command line.
fn prepend_to_variable(line: &str, name: &str, value: &str) -> String {
    let assignment = format!("{name}=");
    let mut pieces = line.split(&assignment);
    let mut new = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let is_whole_name = !new.ends_with(|it: char| it.is_alphanumeric() || it == '_');
        new.push_str(&assignment);
        new.push_str(if is_whole_name { value } else { "" });
        new.push_str(piece);
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_program_finds_the_modules_and_keeps_its_own_variables() {
        let dir = tempfile::tempdir().unwrap();
        let output = |line: &str| {
            let line = prepare(dir.path(), line).unwrap();
            let result = Command::new("sh").arg("-c").arg(line).output().unwrap();
            String::from_utf8(result.stdout).unwrap()
        };
        let path = format!("{}/python", dir.path().display());
        assert_eq!(output("echo $PYTHONPATH"), format!("{path}\n"));
        assert_eq!(output("PYTHONPATH=lib sh -c 'echo $PYTHONPATH'"), format!("{path}:lib\n"));
        assert_eq!(output("MY_PYTHONPATH=a; echo $MY_PYTHONPATH"), "a\n");
        assert!(dir.path().join("node/session.cjs").is_file());
        assert!(prepare(&dir.path().join("a:b"), "x").is_err());
    }
}

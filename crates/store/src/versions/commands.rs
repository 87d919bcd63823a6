//! Recreates `node_modules/.bin` from the packages' manifests. Those are hashed, and the folder is
//! not, but `npx` and `npm start` need it.

use serde_json::Value;
use std::{
    fs::{self, File},
    io::{self, BufReader, Read as _},
    os::unix::fs::symlink,
    path::{Component, Path, PathBuf},
};

const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// Links the commands of the packages in a folder. Of two with one name, the first package wins.
pub(super) fn link_commands(modules: &Path) -> io::Result<()> {
    let mut packages = folders_in(modules, Path::new(""))?;
    for scope in
        Vec::from_iter(packages.extract_if(.., |name| name.to_string_lossy().starts_with('@')))
    {
        packages.extend(folders_in(modules, &scope)?);
    }
    packages.sort();
    let bin = modules.join(".bin");
    for package in packages {
        for (name, file) in commands_of(&modules.join(&package)) {
            let link = bin.join(&name);
            let is_inside = Path::new(&file)
                .components()
                .all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
            let is_plain = Path::new(&name).file_name().is_some_and(|last| *last == *name);
            if is_inside && is_plain && !link.is_symlink() {
                fs::create_dir_all(&bin)?;
                symlink(Path::new("..").join(&package).join(file), link)?;
            }
        }
    }
    Ok(())
}

fn folders_in(modules: &Path, parent: &Path) -> io::Result<Vec<PathBuf>> {
    let names =
        fs::read_dir(modules.join(parent))?.map(|entry| Ok(parent.join(entry?.file_name())));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| modules.join(name).is_dir());
    Ok(names)
}

/// Returns the name and the file of each command. A manifest that cannot be read has none.
fn commands_of(package: &Path) -> Vec<(String, String)> {
    let read = || {
        let file = File::open(package.join("package.json")).ok()?;
        serde_json::from_reader::<_, Value>(BufReader::new(file.take(MANIFEST_BYTES_MAX))).ok()
    };
    match &read().unwrap_or_default()["bin"] {
        Value::String(file) => {
            vec![(package.file_name().unwrap_or_default().display().to_string(), file.clone())]
        }
        Value::Object(files) => files
            .iter()
            .filter_map(|(name, file)| Some((name.clone(), file.as_str()?.into())))
            .collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_inside_their_packages_get_links() {
        let modules = tempfile::tempdir().unwrap();
        for (package, manifest) in [
            ("@scope/one", r#"{"bin": "cli.js"}"#),
            ("a", r#"{"bin": {"two": "./b/c.js", "../up": "c.js", "..": "c.js", "n": 1}}"#),
            ("b", r#"{"bin": {"two": "late.js", "sh": "/bin/sh", "out": "../../x", "": "x"}}"#),
            ("c", "["),
        ] {
            fs::create_dir_all(modules.path().join(package)).unwrap();
            fs::write(modules.path().join(package).join("package.json"), manifest).unwrap();
        }
        link_commands(modules.path()).unwrap();
        let bin = modules.path().join(".bin");
        assert_eq!(fs::read_dir(&bin).unwrap().count(), 2);
        assert_eq!(bin.join("one").read_link().unwrap(), Path::new("../@scope/one/cli.js"));
        assert_eq!(bin.join("two").read_link().unwrap(), Path::new("../a/b/c.js"));
        assert!(!modules.path().join("up").is_symlink());
    }
}

//! Reads what a recovery needs from a saved copy of a member's folder: the program's first version,
//! and the common secrets.

use crate::{Console, Failure, files::canonical_folder, setup};
use quorate_config::{Config, init::ProgramSetup};
use quorate_image::{Image, RootArchive, VersionChange};
use quorate_version::{Bundle, DumpScript, EnvFile, FilesError, Version, parse_digest};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the first version, and names its parts. Warns instead if the folder lacks one of them,
/// because only the second run of `recover` needs them.
pub(crate) fn first_version(
    saved: &Config,
    console: &Console,
) -> Result<Option<ProgramSetup>, Failure> {
    let table = &saved.file().instance;
    let Some(plan) = saved.program() else { return Ok(None) };
    let own = ProgramSetup {
        readiness: table.readiness(),
        start_timeout_ms: Some(table.start_timeout_ms),
        call_timeout_ms: Some(table.call_timeout_ms),
        read_routes: table.read_routes.clone(),
        // The chain supplies the rules.
        ..ProgramSetup::default()
    };
    // A member that has joined without the version takes what it needs from the backup.
    let Some(run) = &table.run else { return Ok(Some(own)) };
    let Version { files, inputs, .. } = &plan.version;
    let root_option = if plan.rules().image.is_some() { "--image" } else { "--root" };
    let parts = [
        (root_option, &inputs.root),
        ("--files", files),
        ("--env-file", &inputs.env_file),
        ("the services' settings", &inputs.bundle),
    ];
    let parts = parts.into_iter().filter_map(|(name, path)| Some((name, path.as_ref()?)));
    let images = inputs.images.values().map(|path| ("--with", path));
    let scripts = inputs.scripts.iter().map(|path| ("--dump", path));
    let parts = Vec::from_iter(parts.chain(images).chain(scripts));
    if let Some((_, path)) = parts.iter().find(|(_, path)| !is_in_folder(saved, path)) {
        let warning = format!(
            "{} is missing, or lies outside the folder of --config; put it there, or pass the \
             program's first version, with --first-version or its options",
            path.display()
        );
        console.warning(crate::first_version::CODE, &warning);
        return Ok(None);
    }
    note_default("the command", &crate::members::printable(run), console);
    for (option, path) in parts {
        note_default(option, &path.display().to_string(), console);
    }
    let mut version = read_inputs(&plan.version).map_err(setup::refusal)?;
    version.files = files.as_deref().map(canonical_folder).transpose()?;
    Ok(Some(ProgramSetup { version, copies_files: true, ..own }))
}

/// Reads and hashes a saved version's inputs again. A recovery compares them with the chain's.
fn read_inputs(saved: &Version) -> Result<VersionChange, FilesError> {
    let rules = saved.profile().clone();
    let inputs = &saved.inputs;
    let mut version = VersionChange {
        line: saved.line().to_owned(),
        env_file: inputs.env_file.as_deref().map(EnvFile::read).transpose()?,
        bundle: inputs.bundle.as_deref().map(Bundle::read).transpose()?,
        ..VersionChange::default()
    };
    if let Some(path) = &inputs.root {
        version.image = rules.image.is_some().then(|| Image::read(path)).transpose()?;
        let of_image = version.image.as_ref().map(|image| Ok(image.archive.clone()));
        version.root = Some(of_image.unwrap_or_else(|| RootArchive::read(path))?);
        version.rules.image = rules.image;
    }
    for mut further in rules.with {
        if let Some(path) = inputs.images.get(&further.name) {
            let image = Image::read(path)?;
            further.id = image.archive.id.hash().to_string();
            version.further.insert(further.name.clone(), image);
            version.rules.with.push(further);
        }
    }
    let own: Vec<_> =
        inputs.scripts.iter().map(|it| DumpScript::read(it)).collect::<Result<_, _>>()?;
    let find = |(name, hash): (String, String)| {
        let hash = parse_digest(&hash)?;
        let script = own.iter().find(|script| script.hash() == hash).cloned();
        Some((name, script.or_else(|| DumpScript::built_in_with(&hash))?))
    };
    version.scripts =
        rules.dump.into_iter().flat_map(|dump| dump.scripts).filter_map(find).collect();
    Ok(version)
}

/// Returns and names the files with a program's common secrets.
pub(crate) fn secrets(saved: &Config, console: &Console) -> Vec<PathBuf> {
    if saved.program().is_none() {
        return Vec::new();
    }
    let entries = fs::read_dir(saved.keys()).into_iter().flatten().flatten();
    let later = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("secret-"));
    let mut folders = Vec::from_iter(later.map(|entry| entry.path()).chain([saved.keys()]));
    folders.sort();
    let mut files = Vec::from_iter(folders.iter().map(|folder| folder.join("common.key")));
    files.retain(|file| is_in_folder(saved, file));
    for file in &files {
        note_default("--secret", &file.display().to_string(), console);
    }
    files
}

/// The folder's supplier must not choose among this machine's other files.
fn is_in_folder(saved: &Config, path: &Path) -> bool {
    let both = path.canonicalize().ok().zip(saved.folder().canonicalize().ok());
    both.is_some_and(|(path, folder)| path.starts_with(folder))
}

fn note_default(what: &str, value: &str, console: &Console) {
    if !console.is_json() {
        console.note(format_args!("using {what} {value}"));
    }
}

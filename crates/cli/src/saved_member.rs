//! Reads what a recovery needs from a saved copy of a member's folder: the program's first version,
//! and the common secrets.

use crate::{Console, Failure, files::canonical_folder, setup};
use quorate_config::{
    Config,
    init::{FurtherSpec, ImageSpec, ProgramSpec},
};
use quorate_host::program::ProgramPlan;
use quorate_image::Image;
use quorate_version::{Bundle, DumpScript, FurtherImage, parse_digest};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Returns the first version, and names its parts. Warns instead if the folder lacks one of them,
/// because only the second run of `recover` needs them.
pub(crate) fn first_version(
    saved: &Config,
    console: &Console,
) -> Result<Option<ProgramSpec>, Failure> {
    let table = &saved.file().instance;
    let Some(plan) = saved.program() else { return Ok(None) };
    let own = ProgramSpec {
        readiness: table.readiness(),
        start_timeout_ms: Some(table.start_timeout_ms),
        call_timeout_ms: Some(table.call_timeout_ms),
        read_routes: table.read_routes.clone(),
        // The chain supplies the rules.
        ..ProgramSpec::default()
    };
    // A member that has joined without the version takes what it needs from the backup.
    let Some(run) = table.run.clone() else { return Ok(Some(own)) };
    let rules = plan.rules().clone();
    let root_option = if rules.image.is_some() { "--image" } else { "--root" };
    let parts =
        [(root_option, &plan.root), ("--files", &plan.files), ("--env-file", &plan.env_file)];
    let parts = parts.iter().filter_map(|(name, path)| Some((*name, path.as_ref()?)));
    let images = plan.further.images.values().map(|path| ("--with", path));
    let scripts = plan.further.scripts.iter().map(|path| ("--dump", path));
    let bundle = plan.further.bundle.iter().map(|path| ("the services' settings", path));
    let parts = Vec::from_iter(parts.chain(bundle).chain(images).chain(scripts));
    if let Some((_, path)) = parts.iter().find(|(_, path)| !is_in_folder(saved, path)) {
        let warning = format!(
            "{} is missing, or lies outside the folder of --config; put it there, or pass the \
             options of the program's first version",
            path.display()
        );
        console.warning(crate::first_version::CODE, &warning);
        return Ok(None);
    }
    note_default("the command", &crate::members::printable(&run), console);
    for (option, path) in parts {
        note_default(option, &path.display().to_string(), console);
    }
    let image = match plan.root.as_ref().zip(rules.image) {
        Some((path, rules)) => {
            Some(ImageSpec { image: Image::read(path).map_err(setup::refusal)?, rules, run: None })
        }
        None => None,
    };
    let root = match &image {
        Some(spec) => Some(spec.image.archive.clone()),
        None => setup::read_root(plan.root.as_deref())?,
    };
    Ok(Some(ProgramSpec {
        run,
        files: plan.files.as_deref().map(canonical_folder).transpose()?,
        root,
        image,
        env_file: setup::read_env_file(plan.env_file.as_deref())?,
        bundle: plan
            .further
            .bundle
            .as_deref()
            .map(Bundle::read)
            .transpose()
            .map_err(setup::refusal)?,
        further: read_further(plan)?,
        scripts: read_scripts(plan)?,
        dump_entries: rules.dump.and_then(|dump| dump.entries),
        copies_files: true,
        ..own
    }))
}

fn read_further(plan: &ProgramPlan) -> Result<Vec<FurtherSpec>, Failure> {
    let mut specs = Vec::new();
    for rules in plan.rules().with.clone() {
        if let Some(path) = plan.further.images.get(&rules.name) {
            let image = Image::read(path).map_err(setup::refusal)?;
            // A recovery compares this with the chain's.
            let id = image.archive.id.hash().to_string();
            specs.push(FurtherSpec { image, rules: FurtherImage { id, ..rules } });
        }
    }
    Ok(specs)
}

fn read_scripts(plan: &ProgramPlan) -> Result<BTreeMap<String, DumpScript>, Failure> {
    let files = plan.further.scripts.iter().map(|path| DumpScript::read(path));
    let own = files.collect::<Result<Vec<_>, _>>().map_err(setup::refusal)?;
    let find = |(name, hash): (String, String)| {
        let hash = parse_digest(&hash)?;
        let script = own.iter().find(|script| script.hash() == hash).cloned();
        Some((name, script.or_else(|| DumpScript::built_in_with(&hash))?))
    };
    Ok(plan.rules().dump.clone().unwrap_or_default().scripts.into_iter().filter_map(find).collect())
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

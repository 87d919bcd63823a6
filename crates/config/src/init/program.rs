//! The program of a new member: its first version, the copies of that, and its `[copy]` table.

use super::{ClusterPlan, InitError, PROGRAM_CALL_TIMEOUT_MS, make_folder, unwritable};
use crate::config::{InstanceTable, ShareVersions};
use quorate_image::{RootArchive, VersionChange};
use quorate_store::versions::linked::copy_portably;
use quorate_version::{
    Bundle, DumpRules, DumpScript, EnvFile, FilesError, Mechanism, Profile, Readiness,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The folder of the program's files, inside a replica's folder.
pub(crate) const PROGRAM_DIR: &str = "program";

/// The archive beside it, with the first version's root.
pub(crate) const ROOT_FILE: &str = "root.tar";

/// The file beside it, with the first version's variables.
pub(crate) const ENV_FILE: &str = "program.env";

/// The file beside it, with the first version's bundle.
pub(crate) const BUNDLE_FILE: &str = "services.bundle";

/// A program that each replica runs as its service instance. Only its version is hashed.
#[derive(Clone, Debug, Default)]
pub struct ProgramSetup {
    /// Its first version.
    pub version: VersionChange,
    /// Whether each replica's folder gets a copy of the files, which makes it self-contained.
    /// Otherwise the configuration points to the originals, and edits apply at the next start.
    pub copies_files: bool,
    /// The number of log entries between checkpoints. It must be `None` for a program that keeps
    /// state in memory.
    pub checkpoint_entries: Option<u64>,
    /// The conditions under which the program is ready for requests.
    pub readiness: Readiness,
    /// Whether its service has an outbox, which adds `offline` to the default mechanisms.
    pub has_outbox: bool,
    /// How long the program may take to listen, unless that is the default.
    pub start_timeout_ms: Option<u64>,
    /// How long it may take to respond, unless that is the default.
    pub call_timeout_ms: Option<u64>,
    /// The routes whose reads need no ordering.
    pub read_routes: Vec<String>,
}

impl ProgramSetup {
    /// Returns a program that has only a command line.
    #[must_use]
    pub fn of_line(line: &str) -> Self {
        let version = VersionChange { line: line.to_owned(), ..VersionChange::default() };
        Self { version, ..Self::default() }
    }

    /// Returns the rules of its first version.
    #[must_use]
    pub fn rules(&self) -> Profile {
        self.rules_in(Profile::NEWEST.edition)
    }

    /// Returns those rules, if this is the default edition.
    #[must_use]
    pub fn rules_in(&self, edition: u8) -> Profile {
        let mechanisms = self.has_outbox.then_some(Mechanism::Offline).into_iter().collect();
        self.version.first(Profile { edition, mechanisms, ..Profile::NEWEST })
    }

    /// Whether it has a version. Otherwise it has only the timeouts of a new member, which will
    /// fetch what it needs.
    #[must_use]
    pub fn is_named(&self) -> bool {
        !self.version.line.is_empty()
    }

    /// Returns the name of each further image's copy, and its archive. Services share the copy of
    /// their image.
    fn further_copies(&self) -> BTreeMap<String, (String, &RootArchive)> {
        let VersionChange { root, further, bundle, rules, .. } = &self.version;
        let mut shared = Vec::from_iter(root.iter().map(|root| (root.id, ROOT_FILE.to_owned())));
        let copies = rules.with.iter().filter_map(|rules| {
            let archive = &further.get(&rules.name)?.archive;
            let known = shared.iter().find(|(id, _)| bundle.is_some() && *id == archive.id);
            let file = known.map_or(format!("with-{}.tar", rules.name), |(_, file)| file.clone());
            shared.push((archive.id, file.clone()));
            Some((rules.name.clone(), (file, archive)))
        });
        copies.collect()
    }

    /// Returns the scripts that are not built in, with the names of their copies.
    fn own_scripts(&self) -> impl Iterator<Item = (String, &DumpScript)> {
        let own = self.version.scripts.iter().filter(|(_name, script)| !script.is_built_in());
        own.map(|(name, script)| match name.as_str() {
            DumpRules::OWN => ("dump.script".to_owned(), script),
            _ => (format!("dump-{name}.script"), script),
        })
    }
}

/// Returns the names that a program's copies may have in a replica's folder.
pub(crate) fn copy_names(program: Option<&ProgramSetup>) -> Vec<String> {
    let mut names = Vec::from([PROGRAM_DIR, ROOT_FILE, ENV_FILE, BUNDLE_FILE].map(str::to_owned));
    if let Some(program) = program {
        names.extend(program.own_scripts().map(|(name, _script)| name));
        names.extend(program.version.further.keys().map(|name| format!("with-{name}.tar")));
    }
    names
}

/// Copies the program's files into a replica's folder, if the plan asks for it.
pub(crate) fn copy_program(plan: &ClusterPlan, folder: &Path) -> Result<(), InitError> {
    let program = plan.program.as_ref().filter(|program| program.copies_files);
    let Some(files) = program.and_then(|program| program.version.files.as_ref()) else {
        return Ok(());
    };
    let destination = folder.join(PROGRAM_DIR);
    if let (Ok(dir), Ok(files)) = (plan.dir.canonicalize(), files.canonicalize())
        && dir.starts_with(&files)
    {
        let reason = format!(
            "this folder contains {}, so its keys would be copied too; use separate folders",
            plan.dir.display()
        );
        return Err(FilesError::System { path: files, reason }.into());
    }
    make_folder(&destination)?;
    Ok(copy_portably(files, &destination)?)
}

/// Copies the first version's inputs to `staged`, unless a member's `folder` has them.
pub(crate) fn copy_inputs(
    plan: &ClusterPlan,
    folder: &Path,
    staged: &Path,
) -> Result<(), InitError> {
    let Some(program) = &plan.program else { return Ok(()) };
    let version = &program.version;
    let missing = |name: &str| {
        let is_missing = |folder: &Path| folder.join(name).symlink_metadata().is_err();
        (is_missing(folder) && is_missing(staged)).then(|| staged.join(name))
    };
    let root = version.root.iter().map(|root| (ROOT_FILE.to_owned(), root));
    for (name, archive) in root.chain(program.further_copies().into_values()) {
        if program.copies_files
            && let Some(path) = missing(&name)
        {
            archive.copy_to(&path)?;
        }
    }
    check_same_settings(version, folder)?;
    // The others are always copied, because they may have come through a pipe.
    if let Some((file, path)) = version.env_file.as_ref().zip(missing(ENV_FILE)) {
        file.write(&path).map_err(unwritable(&path))?;
    }
    if let Some((bundle, path)) = version.bundle.as_ref().zip(missing(BUNDLE_FILE)) {
        bundle.write(&path).map_err(unwritable(&path))?;
    }
    for (name, script) in program.own_scripts() {
        if let Some(path) = missing(&name) {
            script.write(&path).map_err(unwritable(&path))?;
        }
    }
    Ok(())
}

/// Refuses what an attempt with other variables has left. It would stay, and be taken for these.
fn check_same_settings(version: &VersionChange, folder: &Path) -> Result<(), FilesError> {
    let check = |name: &str, is_same: &dyn Fn(&Path) -> bool| {
        let path = folder.join(name);
        if !path.exists() || is_same(&path) {
            return Ok(());
        }
        Err(FilesError::Options(format!("{} is of another version; remove it", path.display())))
    };
    if let Some(file) = &version.env_file {
        check(ENV_FILE, &|path| EnvFile::read(path).is_ok_and(|old| old.hash() == file.hash()))?;
    }
    let Some(bundle) = &version.bundle else { return Ok(()) };
    check(BUNDLE_FILE, &|path| Bundle::read(path).is_ok_and(|old| old == *bundle))
}

pub(super) fn instance_table(plan: &ClusterPlan) -> InstanceTable {
    let table = InstanceTable::from_answer_rules(&plan.answers);
    let Some(program) = &plan.program else { return table };
    let version = &program.version;
    let rules = program.rules();
    let place = |copy: &str, original: &PathBuf| {
        if program.copies_files { copy.into() } else { original.clone() }
    };
    let further = program.further_copies().into_iter();
    let runs = rules.with.iter().filter_map(|it| Some((it.name.clone(), it.run.clone()?)));
    InstanceTable {
        with: further.map(|(name, (file, archive))| (name, place(&file, &archive.path))).collect(),
        with_run: runs.collect(),
        run: program.is_named().then(|| version.line.clone()),
        share_versions: Some(ShareVersions::Both),
        agree: rules.names(),
        replace: rules.replace,
        read_routes: program.read_routes.clone(),
        start_timeout_ms: program.start_timeout_ms.unwrap_or(table.start_timeout_ms),
        root: version.root.as_ref().map(|root| place(ROOT_FILE, &root.path)),
        env_file: version.env_file.is_some().then(|| ENV_FILE.into()),
        bundle: version.bundle.is_some().then(|| BUNDLE_FILE.into()),
        dump_scripts: program.own_scripts().map(|(name, _script)| name.into()).collect(),
        files: version.files.as_ref().map(|files| place(PROGRAM_DIR, files)),
        call_timeout_ms: program.call_timeout_ms.unwrap_or(PROGRAM_CALL_TIMEOUT_MS),
        checkpoint_entries: program.checkpoint_entries,
        ready_output: program.readiness.output.clone(),
        start_wait_ms: u64::try_from(program.readiness.wait.as_millis()).ok().filter(|ms| *ms > 0),
        ..table
    }
}

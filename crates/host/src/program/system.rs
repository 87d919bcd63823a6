//! Notices that files of the machine have changed since a program executed requests with them.
//!
//! The tracer reports the paths. A thread hashes those that the sandbox opens to the program, so
//! neither a program nor another member's backup can have a key hashed.

use super::{ProgramPlan, plan::SystemWatch};
use quorate_gateway::ProgramWarning;
use quorate_replica::instance::FIRST_INDEX;
use quorate_sandbox::AccessList;
use quorate_store::versions::{ProgramVersions, RECORD_FILE, Sighting, SystemRecord};
use quorate_system::{
    entries::hash_file,
    files::{ignore_not_found, write},
    locked,
};
use quorate_types::{Digest, Wire as _};
use quorate_version::layout;
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::{
        Mutex,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread,
    time::Duration,
};
use tracing::{debug, warn};

/// The paths that had changed at a version's last start.
const CHANGED_FILE: &str = "system-changed";

const PERIOD: Duration = Duration::from_millis(500);

/// From this size on, the process remembers a file's hash. A machine has few such files.
const LARGE_BYTES: u64 = 1 << 20;

/// How many paths a warning names.
const NAMED_MAX: usize = 5;

/// The files of the machine that have changed.
#[derive(Debug, Default)]
pub struct SystemChanges(pub Vec<String>);

impl SystemChanges {
    /// Returns a warning if there are any. Public pages must not name paths.
    #[must_use]
    pub fn warning(&self, names_paths: bool) -> Option<ProgramWarning> {
        self.0.first()?;
        let mut reason = format!(
            "an update may have changed the effect of answered requests: {} of the system files \
             that the program uses changed",
            self.0.len()
        );
        if names_paths {
            let named = self.0.iter().take(NAMED_MAX).map(|path| path.escape_debug().to_string());
            let more = if self.0.len() > NAMED_MAX { ", .." } else { "" };
            reason += &format!(" ({}{more})", Vec::from_iter(named).join(", "));
        }
        Some(ProgramWarning { code: "program-system-changed".to_owned(), reason })
    }
}

/// The machine's files, as far as one program may read them.
struct Machine {
    plan: ProgramPlan,
    access: OnceCell<AccessList>,
}

impl Machine {
    fn look(&self, path: &str, last: Sighting) -> Option<Sighting> {
        let Ok(metadata) = fs::metadata(path) else { return Some(Sighting::default()) };
        let stamp = (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec());
        if stamp == last.stamp {
            return Some(last);
        }
        let real = fs::canonicalize(path).ok()?;
        let access = self
            .access
            .get_or_init(|| crate::program::confinement::access_of(&self.plan).unwrap_or_default());
        let is_stored =
            metadata.is_file() && !real.starts_with("/proc") && !real.starts_with("/sys");
        if !is_stored || !access.shows(&real) {
            return None;
        }
        if metadata.len() < LARGE_BYTES {
            return Some(Sighting { hash: Some(hash_file(&real).ok()?), stamp });
        }
        // Each version has its own record, but most of them run the same interpreter.
        static LARGE: Mutex<BTreeMap<PathBuf, Sighting>> = Mutex::new(BTreeMap::new());
        let known = locked(&LARGE).get(&real).copied().filter(|known| known.stamp == stamp);
        let now = known.or_else(|| Some(Sighting { hash: Some(hash_file(&real).ok()?), stamp }))?;
        locked(&LARGE).insert(real, now);
        Some(now)
    }
}

impl SystemWatch {
    /// Starts the thread, which ends when the result is dropped.
    pub(super) fn start(&self, plan: &ProgramPlan) -> io::Result<Sender<()>> {
        let path = layout::opened(&plan.home);
        ignore_not_found(fs::remove_file(&path))?;
        let report = File::create_new(path)?;
        let (running, ended) = channel();
        let watch = self.clone();
        let machine = Machine { plan: plan.clone(), access: OnceCell::new() };
        thread::Builder::new().name("system-files".into()).spawn(move || {
            if let Err(error) = watch.run(&machine, report, &ended) {
                debug!(%error, "the program's system files are not recorded");
            }
        })?;
        Ok(running)
    }

    fn run(&self, machine: &Machine, mut report: File, ended: &Receiver<()>) -> io::Result<()> {
        let look = |path: &str, last| machine.look(path, last);
        self.update(|record| {
            let changes = SystemChanges(record.start_at(self.start, &look));
            let note = self.folder.join(CHANGED_FILE);
            let Some(ProgramWarning { code, reason }) = changes.warning(true) else {
                return ignore_not_found(fs::remove_file(note));
            };
            warn!(code, "{reason}");
            write(&note, serde_json::to_vec_pretty(&changes.0)?)
        })?;
        let mut unread = Vec::new();
        let mut is_running = true;
        while is_running {
            is_running = ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout);
            report.read_to_end(&mut unread)?;
            let Some(end) = unread.iter().rposition(|byte| *byte == 0) else { continue };
            self.update(|record| {
                String::from_utf8_lossy(&unread[..end])
                    .split('\0')
                    .for_each(|path| record.add(path, &look));
                Ok(())
            })?;
            unread.drain(..=end);
        }
        Ok(())
    }

    fn update(&self, change: impl FnOnce(&mut SystemRecord) -> io::Result<()>) -> io::Result<()> {
        // The thread of the previous start may still be running.
        static WRITING: Mutex<()> = Mutex::new(());
        let _alone = locked(&WRITING);
        let path = self.folder.join(RECORD_FILE);
        let before = SystemRecord::read(&path);
        let mut record = before.clone();
        change(&mut record)?;
        if record == before { Ok(()) } else { write(&path, record.to_wire()) }
    }
}

impl SystemChanges {
    /// Returns what had changed at a version's last start, since its last checkpoint.
    pub fn at_last_start(versions: &ProgramVersions, version: Option<Digest>) -> SystemChanges {
        let bytes =
            version.and_then(|version| fs::read(versions.folder(&version).join(CHANGED_FILE)).ok());
        SystemChanges(serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default())
    }

    /// Returns what has changed since any version first ran. This writes nothing.
    pub fn since_first_runs(versions: &ProgramVersions, plan: &ProgramPlan) -> SystemChanges {
        let mut changed = BTreeSet::new();
        for version in versions.all() {
            let Some(plan) = plan.of_version(versions, &version, FIRST_INDEX) else { continue };
            let machine = Machine { plan, access: OnceCell::new() };
            let mut record = SystemRecord::read(&versions.folder(&version).join(RECORD_FILE));
            changed.extend(record.start_at(FIRST_INDEX, &|path, last| machine.look(path, last)));
        }
        SystemChanges(changed.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::fixture::Fixture;

    #[test]
    fn a_large_file_is_hashed_again_once_it_has_changed() {
        let fixture = Fixture::new(&[]);
        let folder = tempfile::tempdir().unwrap();
        let [library, update] = ["library", "update"].map(|name| folder.path().join(name));
        let mut plan = fixture.plan.clone();
        plan.exceptions.open.push(folder.path().to_owned());
        let machine = Machine { plan, access: OnceCell::new() };
        for byte in [1, 2] {
            fs::write(&update, vec![byte; 1 << 20]).and(fs::rename(&update, &library)).unwrap();
            for _version in 0..2 {
                let seen = machine.look(library.to_str().unwrap(), Sighting::default()).unwrap();
                assert_eq!(seen.hash, hash_file(&library).ok());
            }
        }
    }

    #[test]
    fn a_closed_file_is_never_hashed_and_a_public_warning_names_no_path() {
        let fixture = Fixture::new(&[]);
        let folder = tempfile::tempdir().unwrap();
        let [zone, key, link] = ["zone", "key", "link"].map(|name| folder.path().join(name));
        fs::write(&zone, "").and(fs::write(&key, "")).unwrap();
        std::os::unix::fs::symlink(&key, &link).unwrap();
        let mut plan = ProgramPlan { closed: vec![key.clone()], ..fixture.plan.clone() };
        plan.exceptions.open.push(folder.path().to_owned());
        let machine = Machine { plan, access: OnceCell::new() };
        let is_hashed =
            |path: PathBuf| machine.look(path.to_str().unwrap(), Sighting::default()).is_some();
        assert_eq!([zone, key, link].map(is_hashed), [true, false, false]);
        for is_private in [false, true] {
            let warning = SystemChanges(vec!["/zone".to_owned()]).warning(is_private).unwrap();
            assert_eq!(warning.reason.contains("/zone"), is_private);
        }
    }
}

//! Empties the files with a program's output in time for `log.erase_after_days`.
//!
//! An access log or a database's error may quote a request, and a replay prints that again until
//! the next checkpoint. That comes at half of the deadline, so output may last the other half.

use quorate_system::files;
use quorate_types::UnixMillis;
use std::{
    fs::{self, File},
    io,
    path::Path,
    time::Duration,
};

/// The folders of a replica's instances in its data folder, and that itself.
const HOMES: [&str; 3] = ["program", "read-program", ""];

/// How the files' names begin. The last two quote responses that have differed.
const PREFIXES: [&str; 3] = ["output", "differences", "outvoted"];

/// This file, beside the output, holds the time at which that was last emptied.
const MARK: &str = "emptied-at";

/// Empties the output of each instance in `data`, unless that was done recently.
pub(super) fn expire(data: &Path, deadline: Duration, now: UnixMillis) -> io::Result<()> {
    for home in HOMES.map(|name| data.join(name)).iter().filter(|home| home.is_dir()) {
        let text = fs::read_to_string(home.join(MARK)).unwrap_or_default();
        let age_ms = text.parse().ok().and_then(|emptied_ms| now.0.checked_sub(emptied_ms));
        if age_ms.is_none_or(|age_ms| Duration::from_millis(age_ms) >= deadline / 2) {
            empty_outputs(home)?;
            files::write(&home.join(MARK), now.0.to_string())?;
        }
    }
    Ok(())
}

fn empty_outputs(home: &Path) -> io::Result<()> {
    for entry in fs::read_dir(home)? {
        let entry = entry?;
        let name = entry.file_name();
        if PREFIXES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix))
            && entry.file_type()?.is_file()
        {
            // The file stays, because a running program's output is still appended to it.
            let file = File::options().write(true).open(entry.path())?;
            file.set_len(0)?;
            file.sync_all()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_lasts_half_of_the_deadline_and_not_at_all_if_its_age_is_unknown() {
        let data = tempfile::tempdir().unwrap();
        let outputs = [
            "program/output.log",
            "program/output-db.log.before",
            "read-program/output.log",
            "outvoted.txt",
        ];
        let outputs = outputs.map(|name| data.path().join(name));
        let other = data.path().join("program/opened");
        let count_kept_at = |now_ms: u64| {
            for path in outputs.iter().chain([&other]) {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "GET /?name=alice").unwrap();
            }
            expire(data.path(), Duration::from_secs(2), UnixMillis(now_ms)).unwrap();
            assert!(!fs::read(&other).unwrap().is_empty());
            outputs.iter().filter(|path| !fs::read(path).unwrap().is_empty()).count()
        };
        assert_eq!([5_000, 5_999, 6_000, 6_001, 10].map(count_kept_at), [0, 4, 0, 4, 0]);
    }
}

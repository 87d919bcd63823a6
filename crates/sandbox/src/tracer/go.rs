//! Edits the runtime of each Go executable in memory, for the mechanism `go`.
//!
//! - `time.Now` drops its monotonic reading. So expiry checks follow the agreed clock, while timers
//!   stay real.
//! - `runtime.rand` returns a constant, which fixes the order of maps. Their hash key stays secret.
//! - The callers that need fresh numbers get them from `getrandom` instead.
//!
//! An executable gets all edits or none. Logs replay through them, so another edit or a further
//! version of Go needs a new edition.

mod edits;
mod table;

use super::thread::Thread;
use crate::notices::{Notice, Notices};
use edits::Edits;
use object::{Endianness, Object as _, ObjectSection as _, ReadCache, read::elf::ElfFile64};
use quorate_version::Behaviour;
use std::{collections::HashMap, fs::File, os::unix::fs::MetadataExt as _};
use table::FunctionTable;

type Executable<'a> = ElfFile64<'a, Endianness, &'a ReadCache<File>>;

const BUILD_INFO: &str = ".go.buildinfo";

/// The sections that may hold the table of functions. A C linker merges it into the last.
const TABLE_SECTIONS: [&str; 3] = [".gopclntab", ".data.rel.ro.gopclntab", ".data.rel.ro"];

/// Sections are read whole, so larger executables are left alone.
const EXECUTABLE_BYTES_MAX: u64 = 1 << 30;
const REMEMBERED_MAX: usize = 256;

pub(super) struct GoEditor {
    /// The newest minor version of Go that it edits.
    minor_max: u8,
    /// The key is an executable's device, inode number, size, and time of its last change.
    known: HashMap<(u64, u64, u64, i64, i64), Option<Edits>>,
    notices: Notices,
}

impl GoEditor {
    pub(super) fn new(behaviour: Behaviour) -> Self {
        let minor_max = if behaviour.edits_go_27 { 27 } else { 26 };
        Self { minor_max, known: HashMap::new(), notices: Notices::default() }
    }

    /// Edits a new process image whose entry point is at this address.
    pub(super) fn edit(&mut self, thread: Thread, entry: u64) -> Option<()> {
        let file = File::open(thread.entry("exe")).ok()?;
        let facts = file.metadata().ok()?;
        let key = (facts.dev(), facts.ino(), facts.size(), facts.ctime(), facts.ctime_nsec());
        if self.known.len() >= REMEMBERED_MAX {
            self.known.clear();
        }
        let edits = self.known.entry(key).or_insert_with(|| {
            if facts.size() > EXECUTABLE_BYTES_MAX {
                return None;
            }
            let cache = ReadCache::new(file);
            let executable = Executable::parse(&cache).ok()?;
            let build = executable.section_by_name(BUILD_INFO)?.data().ok()?;
            let edits =
                is_supported(build, self.minor_max).then(|| find_edits(&executable)).flatten();
            if edits.is_none() {
                self.notices.print(Notice::GoUnedited);
            }
            edits
        });
        edits.as_ref()?.apply(thread, entry)
    }
}

/// Whether Go built this executable.
pub fn is_go(executable: File) -> bool {
    Executable::parse(&ReadCache::new(executable))
        .is_ok_and(|it| it.section_by_name(BUILD_INFO).is_some())
}

/// Reads the build information: 32 bytes of header, the version's length, the version, and then the
/// settings. With a profile or other flags, the compiler may inline the functions that are edited.
fn is_supported(build: &[u8], minor_max: u8) -> bool {
    let text = String::from_utf8_lossy(build.get(33..).unwrap_or_default());
    let minor = text.strip_prefix("go1.").and_then(|it| it.get(..2)?.parse().ok());
    let inlines_more = |line: &str| {
        line.strip_prefix("build\t-pgo=").is_some_and(|it| it != "off")
            || line
                .strip_prefix("build\t-gcflags=")
                .is_some_and(|it| it.contains("-l=") || it.contains("-l -l"))
    };
    minor.is_some_and(|minor| (22..=minor_max).contains(&minor)) && !text.lines().any(inlines_more)
}

fn find_edits(executable: &Executable<'_>) -> Option<Edits> {
    let mut sections =
        TABLE_SECTIONS.iter().filter_map(|it| executable.section_by_name(it)?.data().ok());
    let table = sections.find_map(FunctionTable::find)?;
    let text = executable.section_by_name(".text")?;
    Edits::find(&table, text.data().ok()?, text.address().wrapping_sub(executable.entry()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_versions_without_further_inlining_are_edited() {
        for (build, expected) in [
            ("go1.22.0\nbuild\t-gcflags=all=-trimpath=x\n", true),
            ("go1.26rc1\nbuild\t-pgo=off\n", true),
            ("go1.21.13", false),
            ("go1.27.0", false),
            ("devel go1.24", false),
            ("go1.24.1\nbuild\t-pgo=default.pgo\n", false),
            ("go1.24.1\nbuild\t-gcflags=all=-l=4\n", false),
        ] {
            assert_eq!(
                is_supported(&[&[0; 33], build.as_bytes()].concat(), 26),
                expected,
                "{build}"
            );
        }
    }
}

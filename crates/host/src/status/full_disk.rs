//! Keeps the errors that a full disk causes out of the log.
//!
//! Equal disks fill up together, so the instances would agree on such an error. But no replay could
//! repeat it once there is room. Tracing each write would be slow, and would miss `mmap`. So a
//! program gets a call only while its disk has a *margin* of free space:
//!
//! | free space | effect |
//! |---|---|
//! | below twice the margin | The status warns. |
//! | below the margin, before a call or a save | The instance waits, and keeps its state. |
//! | below an eighth of it, afterwards | The answer or the saved files are discarded. |
//! | below 16 MiB, before or after a server error | Likewise. |

use super::state_loss::StateLoss;
use quorate_gateway::ProgramWarning;
use quorate_system::room::Room;
use quorate_types::Response;
use std::path::{Path, PathBuf};

const MARGIN_MIN: Room = Room::MARGIN_MIN;

/// A request may be stored several times over: as an upload, in a journal and in a database.
const BODIES_PER_MARGIN: u64 = 4;

/// The free space that a program's disk must have. The default checks nothing.
#[derive(Clone, Debug, Default)]
pub struct DiskMargin(Option<(PathBuf, Room)>);

impl DiskMargin {
    /// Returns the margin of a program in this folder, whose bodies have at most `body_max` bytes.
    pub(crate) fn new(home: &Path, body_max: usize) -> Self {
        Self(Some((home.to_owned(), margin_of(Room::free_and_total(home).1, body_max))))
    }

    fn free_and_margin(&self) -> (Room, Room) {
        match &self.0 {
            Some((home, margin)) => (Room::of(home), *margin),
            None => (Room::UNKNOWN, MARGIN_MIN),
        }
    }

    /// Checks that the program may get a call, or save. Returns the free space.
    pub(crate) fn check_before(&self) -> Result<Room, StateLoss> {
        let (free, margin) = self.free_and_margin();
        check_margin(free, margin).map(|()| free)
    }

    /// Checks that the program has not run out of space.
    pub(crate) fn check_after(&self) -> Result<(), StateLoss> {
        let (free, margin) = self.free_and_margin();
        check_rest(free, margin.map(|amount| amount / 8))
    }

    /// Blames the disk for a call's failure, although the program may have undone its write.
    /// Somebody may free space right after a failure, so the space `before` it counts too.
    pub(crate) fn check_failure(&self, before: Room) -> Result<(), StateLoss> {
        check_rest(before, MARGIN_MIN)?;
        check_rest(self.free_and_margin().0, MARGIN_MIN)
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_and_margin().0.bytes
    }

    /// Returns the bytes that are free beyond twice the margin.
    #[must_use]
    pub fn spare_bytes(&self) -> u64 {
        let (free, margin) = self.free_and_margin();
        free.bytes.saturating_sub(margin.bytes.saturating_mul(2))
    }

    /// Whether twice the margin stays free if something else takes this many bytes.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        let (free, margin) = self.free_and_margin();
        let left = Room { bytes: free.bytes.saturating_sub(bytes), ..free };
        warning(left, margin).is_none()
    }

    /// Returns a warning if the margin is near. Below it, no request can free any space.
    pub fn warning(&self) -> Option<ProgramWarning> {
        let (free, margin) = self.free_and_margin();
        warning(free, margin)
    }
}

fn margin_of(disk: Room, body_max: usize) -> Room {
    let bytes = (body_max as u64).saturating_mul(BODIES_PER_MARGIN).max(MARGIN_MIN.bytes);
    Room { bytes, ..MARGIN_MIN }.on_disk_of(disk)
}

fn check_margin(free: Room, margin: Room) -> Result<(), StateLoss> {
    if free.is_below(margin) { Err(StateLoss::NoRoom(margin.bytes >> 20)) } else { Ok(()) }
}

fn check_rest(free: Room, needed: Room) -> Result<(), StateLoss> {
    if free.is_below(needed) { Err(StateLoss::DiskFull) } else { Ok(()) }
}

fn warning(free: Room, margin: Room) -> Option<ProgramWarning> {
    if !free.is_below(margin.map(|amount| amount.saturating_mul(2))) {
        return None;
    }
    // If the log has no room either, no call comes that would show this.
    if let Err(loss) = check_margin(free, margin) {
        return Some(ProgramWarning { code: loss.code().to_owned(), reason: loss.to_string() });
    }
    let reason = format!(
        "the program's disk is nearly full; below {} MiB or {} free files, it gets no requests",
        margin.bytes >> 20,
        margin.files
    );
    Some(ProgramWarning { code: "disk-low".to_owned(), reason })
}

/// Whether a full disk could explain a response that nothing can be compared with yet.
pub(crate) fn is_server_error(answer: &Response) -> bool {
    answer.status >= 500
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn mebibytes(amount: u64) -> Room {
        Room { bytes: amount << 20, ..Room::UNKNOWN }
    }

    #[test]
    fn the_margin_holds_four_bodies_but_takes_at_most_a_tenth_of_the_disk() {
        let margin = |disk, body: usize| margin_of(mebibytes(disk), body << 20).bytes >> 20;
        assert_eq!([margin(10_000, 1), margin(10_000, 32), margin(100, 32)], [16, 128, 10]);
    }

    #[test]
    fn a_disk_that_lacks_bytes_or_files_gets_a_warning_and_then_no_calls() {
        let effects =
            |free| (warning(free, MARGIN_MIN).is_some(), check_margin(free, MARGIN_MIN).is_err());
        let files = |files| Room { files, ..Room::UNKNOWN };
        for [ample, low, full] in [[32, 31, 15].map(mebibytes), [128, 127, 63].map(files)] {
            assert_eq!(
                [ample, low, full].map(effects),
                [(false, false), (true, false), (true, true)]
            );
            let codes = [low, full].map(|free| warning(free, MARGIN_MIN).unwrap().code);
            assert_eq!(codes, ["disk-low", "disk-full"]);
            assert_eq!(DiskMargin::default().check_failure(full).unwrap_err().code(), "disk-full");
        }
        assert_eq!(effects(Room::UNKNOWN), (false, false));
    }

    #[test]
    fn an_answer_is_discarded_only_below_an_eighth_of_the_margin() {
        let folder = std::env::temp_dir();
        let free = Room::of(&folder).bytes;
        let with_margin = |bytes| DiskMargin(Some((folder.clone(), Room { bytes, files: 0 })));
        assert!(with_margin(free * 2).check_before().is_err());
        assert!(with_margin(free * 2).check_after().is_ok());
        assert!(with_margin(free * 16).check_after().is_err());
    }
}

//! Dates the rows of the files that are open for writing, by the kernel's reports.

use super::Locked;
use crate::{
    row::{FileKey, Nanos, RealFile, Row},
    writes::Event,
};
use borsh::{BorshDeserialize, BorshSerialize};
use std::{io, path::Path};

/// No file has these devices, so their keys name other entries of the table.
const WATCHES: u64 = u64::MAX;
const GAPS: u64 = u64::MAX - 1;

fn key_of(device: u64, number: u32) -> FileKey {
    FileKey { device, inode: number.into(), birth: Nanos(0) }
}

/// A file that is open for writing.
#[derive(BorshDeserialize, BorshSerialize)]
struct Watch {
    file: FileKey,
    /// The kernel merges equal reports, so this can stay too high.
    opens: u32,
    /// Whether it may have been closed since it was last opened.
    may_be_closed: bool,
    /// How many tracers have not yet found that their processes have closed it.
    holders: u32,
}

/// A time in which the kernel's queue has overflowed.
#[derive(BorshDeserialize, BorshSerialize)]
struct Gap {
    /// The real time at which files began to get the `agreed` one.
    since: Nanos,
    agreed: Nanos,
}

impl Locked<'_> {
    fn find_watch(&self, number: i32) -> io::Result<Option<Watch>> {
        self.header.slots.get(&self.files.rows, key_of(WATCHES, number.cast_unsigned()))
    }

    /// Stores the row of a file that was just opened for writing, and that this path leads to.
    /// `hold` gets the number of its watch, and says whether that is new to this tracer.
    pub fn watch(
        &mut self,
        (key, mut row): (FileKey, Row),
        path: &Path,
        hold: impl FnOnce(i32) -> bool,
    ) -> io::Result<()> {
        // Otherwise the end of an earlier watch could count for this one.
        self.date_writes()?;
        let number = self.files.writes.as_ref().ok_or(io::ErrorKind::NotFound)?.watch(path)?;
        let (opens, holders) = self.find_watch(number)?.map_or((0, 0), |it| (it.opens, it.holders));
        let holders = holders + u32::from(hold(number));
        let watch =
            Watch { file: key, opens: opens.saturating_add(1), may_be_closed: false, holders };
        self.header.slots.put(&self.files.rows, key_of(WATCHES, number.cast_unsigned()), &watch)?;
        row.watch = Some(number);
        self.put(key, &row)
    }

    /// Returns whether a watch may have outlasted its writers, or `None` if it has ended.
    pub fn may_be_idle(&mut self, number: i32) -> io::Result<Option<bool>> {
        self.date_writes()?;
        Ok(self.find_watch(number)?.map(|watch| watch.may_be_closed))
    }

    /// Notes that none of this tracer's processes has the file of a watch open.
    pub fn release(&mut self, number: i32) -> io::Result<()> {
        // The last writes may have been made since the lock was taken.
        self.is_current = false;
        self.date_writes()?;
        let Some(watch) = self.find_watch(number)? else { return Ok(()) };
        let watch = Watch { holders: watch.holders.saturating_sub(1), ..watch };
        self.on_event(number, watch, Event::default(), None)
    }

    /// Gives the present time to the files that were written since the last call.
    pub(super) fn date_writes(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.is_current, true) {
            return Ok(());
        }
        let Some(writes) = &self.files.writes else { return Ok(()) };
        let (mut events, is_complete) = writes.take()?;
        let gap = (!is_complete).then_some(self.header.gaps);
        if let Some(number) = gap {
            let lost = Gap { since: self.header.moved, agreed: self.time() };
            self.header.slots.put(&self.files.rows, key_of(GAPS, number), &lost)?;
            self.header.gaps += 1;
            let keys = self.header.slots.keys(&self.files.rows)?.into_iter();
            for watch in keys.filter(|key| key.device == WATCHES) {
                events.entry(watch.inode as i32).or_default();
            }
        }
        for (number, event) in events {
            if let Some(watch) = self.find_watch(number)? {
                self.on_event(number, watch, event, gap)?;
            }
        }
        Ok(())
    }

    fn on_event(
        &mut self,
        number: i32,
        mut watch: Watch,
        event: Event,
        gap: Option<u32>,
    ) -> io::Result<()> {
        let own_key = key_of(WATCHES, number.cast_unsigned());
        watch.opens = watch.opens.saturating_sub(event.closes);
        watch.may_be_closed |= event.closes > 0 || gap.is_some();
        let has_ended = watch.opens == 0 || watch.holders == 0 || event.is_removed;
        if has_ended {
            self.files.writes.iter().for_each(|writes| writes.unwatch(number));
            self.header.slots.remove(&self.files.rows, own_key)?;
        } else if watch.may_be_closed {
            self.header.slots.put(&self.files.rows, own_key, &watch)?;
        }
        let Some(former) = self.any_row(watch.file)?.filter(|row| row.watch == Some(number)) else {
            return Ok(());
        };
        let mut row = former;
        if event.is_written || event.closes > 0 && row.is_mapped {
            row.touch(self.time());
        } else {
            row.doubted_since = row.doubted_since.or(gap);
        }
        if has_ended {
            row.watch = None;
            row.is_mapped = false;
        }
        if row == former { Ok(()) } else { self.put(watch.file, &row) }
    }

    /// Lets a file's real times decide whether it was written in a gap. They mislead only about a
    /// write in the last milliseconds before one.
    pub(super) fn settle_doubt(&self, mut row: Row, real: &RealFile) -> io::Result<Row> {
        let Some(first) = row.doubted_since.take() else { return Ok(row) };
        let written = Nanos::from(real.0.stx_mtime).min(real.0.stx_ctime.into());
        for number in (first..self.header.gaps).rev() {
            let gap: Option<Gap> = self.header.slots.get(&self.files.rows, key_of(GAPS, number))?;
            if let Some(gap) = gap.filter(|gap| gap.since <= written) {
                row.touch(gap.agreed);
                break;
            }
        }
        Ok(row)
    }
}

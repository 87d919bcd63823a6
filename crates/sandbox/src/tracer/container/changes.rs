//! Changes the rows of files, once the kernel has run a call.

use super::{
    calls::NewTime,
    history::History,
    nodes::{Described, Node, Refusal},
    paths::Walker,
};
use quorate_inodes::{Locked, Rights, Row, SET_GROUP, SET_USER};
use rustix::fs::FileType;
use std::{io, os::unix::ffi::OsStrExt as _};

/// A name in a folder.
pub(super) struct Place {
    pub(super) folder: Described,
    /// It is empty for a file without one.
    pub(super) name: Vec<u8>,
}

/// What a call does if it succeeds. Each row is that from before the call.
pub(super) enum Change {
    Nothing,
    /// Nothing, and it succeeds even on a read-only mount.
    Hidden,
    /// It opens the file from `before` for writing, or else creates one at this `place`.
    Opened {
        place: Option<Place>,
        before: Option<Described>,
        flags: i32,
        mode: u32,
    },
    Created(Place, u32),
    Linked(Place, Described),
    Removed(Place, Described),
    Renamed {
        places: Box<[Place; 2]>,
        file: Described,
        other: Option<Described>,
        is_exchange: bool,
    },
    Mode(Described, u32),
    Times(Described, [NewTime; 2]),
    Truncated(Described),
    Mapped(Described),
}

/// A call that the kernel runs.
pub(in crate::tracer) struct PendingChange {
    pub(super) change: Change,
    /// The call's number and arguments, if the tracer has changed those.
    pub(super) original: Option<(libc::c_long, [u64; 6])>,
}

/// Gives a file other rights.
pub(super) fn put_rights(
    table: &mut Locked<'_>,
    file: &Described,
    rights: Rights,
) -> io::Result<()> {
    table.put(file.key, &Row { rights, changed: table.time(), ..file.row })?;
    if rights.is_folder() && rights != file.row.rights {
        table.on_folder_changed(!rights.is_searchable())?;
    }
    Ok(())
}

pub(super) struct Changes<'a, 'table> {
    pub(super) walker: Walker<'a, 'table>,
    pub(super) history: &'a mut History,
}

impl Changes<'_, '_> {
    /// `result` is what the call has returned.
    pub(super) fn apply(mut self, change: &Change, result: i64) -> Result<(), Refusal> {
        let now = self.walker.table.time();
        match change {
            Change::Nothing | Change::Hidden => Ok(()),
            Change::Opened { place, before, flags, mode } => {
                let link = self.walker.thread.descriptor(result.cast_unsigned());
                let node = self.walker.nodes.open_link(&link)?;
                self.on_open(&node, (place.as_ref(), before.as_ref()), *flags, *mode)
            }
            Change::Created(place, mode) => {
                let node = self.walker.nodes.open_entry(&place.folder.node, &place.name)?;
                let file = self.create(place, &node, *mode)?;
                Ok(self.walker.table.put(file.key, &file.row)?)
            }
            Change::Linked(place, file) => {
                self.update(&place.folder, |row| row.touch(now))?;
                self.update(file, |row| *row = Row { changed: now, is_gone: false, ..*row })
            }
            Change::Removed(place, file) => {
                self.update(&place.folder, |row| row.touch(now))?;
                self.unlink(file)
            }
            Change::Renamed { places, file, other, is_exchange } => {
                places.iter().try_for_each(|it| self.update(&it.folder, |row| row.touch(now)))?;
                self.rename(file, &places[1])?;
                match other {
                    Some(other) if *is_exchange => self.rename(other, &places[0]),
                    Some(other) => self.unlink(other),
                    None => Ok(()),
                }
            }
            Change::Mode(file, mode) => {
                let file = self.current(file)?;
                Ok(put_rights(self.walker.table, &file, file.row.rights.with_mode(*mode))?)
            }
            Change::Times(file, times) => self.update(file, |row| {
                for (own, new) in [&mut row.accessed, &mut row.modified].into_iter().zip(times) {
                    match new {
                        NewTime::Now => *own = now,
                        NewTime::At(time) => *own = *time,
                        NewTime::Unchanged => {}
                    }
                }
                row.changed = now;
            }),
            Change::Truncated(file) => {
                let rights = self.walker.actor.write(&file.row.rights);
                self.update(file, |row| *row = Row { rights, modified: now, changed: now, ..*row })
            }
            Change::Mapped(file) => self.update(file, |row| {
                *row = Row { is_mapped: true, modified: now, changed: now, ..*row }
            }),
        }
    }

    /// Returns the key that a file has now, because the overlay may have copied it, and its row.
    fn current(&mut self, before: &Described) -> Result<Described, Refusal> {
        let mut file = before.clone();
        if file.key.is_listed() {
            file.key = self.walker.describe(&file.node.refreshed()?)?.ok_or(Refusal::Passes)?.key;
        }
        file.row = self.walker.table.row(file.key, &file.node.real)?.unwrap_or(file.row);
        Ok(file)
    }

    fn update(&mut self, before: &Described, change: impl FnOnce(&mut Row)) -> Result<(), Refusal> {
        let mut file = self.current(before)?;
        change(&mut file.row);
        Ok(self.walker.table.put(file.key, &file.row)?)
    }

    fn number_at(&mut self, place: &Place) -> u64 {
        let folder = self.walker.nodes.path_of(&place.folder.node);
        let path = [folder.as_os_str().as_bytes(), b"/", &place.name].concat();
        self.history.next_number(&path, self.walker.table.time())
    }

    /// Returns the row of a new file, which was asked for with this mode.
    fn create(&mut self, place: &Place, node: &Node, mode: u32) -> Result<Described, Refusal> {
        let key = self.walker.nodes.key_of_new(self.walker.table, node)?;
        let is_linked = !place.name.is_empty();
        let stored = if is_linked { self.walker.table.row(key, &node.real)? } else { None };
        // Two threads may have found the name vacant, and only the first has created the file.
        if let Some(row) = stored.filter(|row| row.rights.owner.is_some() && !row.is_gone) {
            return Ok(Described { node: node.clone(), key, row });
        }
        let now = self.walker.table.time();
        let mode = u32::from(node.real.0.stx_mode) & !SET_GROUP | mode & (SET_USER | SET_GROUP);
        let rights = self.walker.actor.create(&place.folder.row.rights, mode);
        let mut row = Row::new(rights, self.number_at(place), now);
        row.is_examined = false;
        // Another thread may have opened it already.
        row.watch = stored.and_then(|stored| stored.watch);
        if is_linked {
            self.update(&place.folder, |row| row.touch(now))?;
        } else {
            row.is_gone = true;
            self.history.on_gone(key);
        }
        Ok(Described { node: node.clone(), key, row })
    }

    fn on_open(
        &mut self,
        node: &Node,
        (place, before): (Option<&Place>, Option<&Described>),
        flags: i32,
        mode: u32,
    ) -> Result<(), Refusal> {
        if node.real.kind() != FileType::RegularFile {
            return Ok(());
        }
        let is_same = |before: &&Described| {
            before.node.refreshed().is_ok_and(|before| before.place() == node.place())
        };
        let mut file = match (before.filter(is_same), place) {
            (Some(before), _) => self.current(before)?,
            (None, Some(place)) => self.create(place, node, mode)?,
            (None, None) => self.walker.describe(node)?.ok_or(Refusal::Passes)?,
        };
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if before.is_some() && writes {
            file.row.rights = self.walker.actor.write(&file.row.rights);
        }
        if flags & libc::O_TRUNC != 0 {
            file.row.touch(self.walker.table.time());
        }
        if writes {
            let hold = |number| self.history.on_watch(number, node.real.0.stx_ino);
            return Ok(self.walker.table.watch((file.key, file.row), &node.link(), hold)?);
        }
        Ok(self.walker.table.put(file.key, &file.row)?)
    }

    fn rename(&mut self, file: &Described, to: &Place) -> Result<(), Refusal> {
        let changed = self.walker.table.time();
        let mut file = self.current(file)?;
        if !file.row.is_examined {
            file.row.number = self.number_at(to);
        }
        self.walker.table.put(file.key, &Row { changed, ..file.row })?;
        self.on_moved(&file)
    }

    fn unlink(&mut self, file: &Described) -> Result<(), Refusal> {
        // An image's own file stays where it is, for its other names and its descriptors.
        if !file.key.is_listed() {
            let changed = self.walker.table.time();
            let is_gone = file.node.is_folder() || !file.node.refreshed()?.real.is_linked();
            self.update(file, |row| *row = Row { changed, is_gone, ..*row })?;
            if is_gone {
                self.history.on_gone(file.key);
            }
        }
        self.on_moved(file)
    }

    /// Notes that paths may no longer lead through this file.
    fn on_moved(&mut self, file: &Described) -> Result<(), Refusal> {
        if matches!(file.node.real.kind(), FileType::Directory | FileType::Symlink) {
            self.walker.table.on_folder_changed(false)?;
        }
        Ok(())
    }
}

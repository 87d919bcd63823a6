//! Gives the files that the replica copies for a container their rows in its table.

use super::{ImageStart, carried::noted_in};
use crate::states::owners::examine;
use quorate_inodes::{ImageFiles, Locked, Overlay, Rights, Row, Table, number_of};
use quorate_version::layout;
use std::{
    io,
    path::{Path, PathBuf},
};

/// A file or a folder of a volume, and the one from which it has its attributes.
pub(super) struct Copied {
    pub(super) from: PathBuf,
    pub(super) to: PathBuf,
}

/// Stores the row of a copy, whose real time the replica has set.
fn put(table: &mut Locked<'_>, copy: &Path, rights: Rights, number: u64) -> io::Result<()> {
    let real = examine(copy)?;
    table.put(real.key(), &Row::new(rights, number, real.0.stx_mtime.into()))
}

/// Returns a number that follows from a file's path in the state, and that no start gives another.
fn number_of_copy(table: &Locked<'_>, copy: &Path) -> u64 {
    let home = table.home();
    number_of(
        &[b"copy ", copy.strip_prefix(home).unwrap_or(copy).as_os_str().as_encoded_bytes()]
            .concat(),
    )
}

impl ImageStart {
    /// Gives copies of its own files the owners and the whole modes that those have in the image.
    pub(super) fn claim(&self, table: Option<&Table>, copies: &[Copied]) -> io::Result<()> {
        let (Some(table), Some(listed), [_, ..]) = (table, &self.listed, copies) else {
            return Ok(());
        };
        let listed = ImageFiles::read(listed)?;
        table.with(|table| {
            for Copied { from, to } in copies {
                let name = from.strip_prefix(&self.root).unwrap_or(from);
                if let Some(file) = listed.find(&PathBuf::from_iter(name)) {
                    put(table, to, file.rights, number_of_copy(table, to))?;
                }
            }
            table.on_folder_changed(true)
        })
    }

    /// Likewise for what it saw at these absolute paths, before it stopped with those `changes`.
    pub(super) fn claim_seen(
        &self,
        table: &Table,
        changes: &Path,
        copies: &[Copied],
    ) -> io::Result<()> {
        let Some(listed) = &self.listed else { return Ok(()) };
        let overlay = Overlay::open(changes, ImageFiles::read(listed)?)?;
        table.with(|table| {
            for Copied { from, to } in copies {
                let (_key, row) = overlay.find(table, from, &examine(to)?)?;
                put(table, to, row.rights, row.number)?;
            }
            Ok(())
        })
    }

    /// Leaves the files unclaimed that a worker with this private folder has got back.
    pub fn open_carried(table: &Table, home: &Path) -> io::Result<()> {
        table.with(|table| {
            for name in noted_in(home) {
                let path = layout::changes(&home.canonicalize()?).join(&name);
                let rights = Rights::new(None, examine(&path)?.0.stx_mode.into());
                put(table, &path, rights, number_of_copy(table, &path))?;
            }
            Ok(())
        })
    }
}

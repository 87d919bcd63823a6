//! Stores what a kept state holds of layer 2.
//!
//! ```text
//! KEPT/layer/NEXT.position   the position of the next record, in decimal
//! KEPT/layer/NEXT.state      the layer in front of the instance; empty at a sequencer
//! ```
//!
//! `NEXT` is the number in the manifest. A switch may reuse the folder of the previous state, and
//! these names let the manifest commit the layer too.

use quorate_rollup::units::Position;
use quorate_types::Index;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The folder of these files in a kept state.
pub(crate) const ROOT: &str = "layer";

/// Layer 2 at a switch.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeptLayer {
    /// The program has executed every record before this position.
    pub position: Position,
    /// The saved layer.
    pub state: Vec<u8>,
}

impl KeptLayer {
    /// Returns the layer of a sequencer's kept state. A sequencer saves the rest by itself.
    pub fn at(position: Position) -> Self {
        Self { position, state: Vec::new() }
    }

    /// Writes the files, which count once a manifest names `next`.
    pub(crate) fn write(&self, folder: &Path, next: Index) -> io::Result<()> {
        let [position, state] = paths(next).map(|path| folder.join(path));
        fs::create_dir_all(folder.join(ROOT))?;
        fs::write(position, self.position.to_string())?;
        fs::write(state, &self.state)
    }

    /// Reads the layer in the folder of a state that was kept before this entry.
    pub fn read(folder: &Path, next: Index) -> io::Result<Self> {
        let missing = || io::Error::other("the state belongs to a chain without a layer 2");
        let position = read_position(folder, next)?.ok_or_else(missing)?;
        let [_, state] = paths(next);
        Ok(Self { position, state: fs::read(folder.join(state))? })
    }
}

/// Returns the paths of the two files in a kept state, sorted.
pub(crate) fn paths(next: Index) -> [PathBuf; 2] {
    ["position", "state"].map(|kind| Path::new(ROOT).join(format!("{next}.{kind}")))
}

/// Returns whether a kept state belongs to a chain with a layer 2.
pub(crate) fn exists(folder: &Path) -> bool {
    folder.join(ROOT).exists()
}

/// Returns the position of a kept state, or `None` without a layer 2.
pub(crate) fn read_position(folder: &Path, next: Index) -> io::Result<Option<Position>> {
    if !exists(folder) {
        return Ok(None);
    }
    let [path, _] = paths(next);
    let position = fs::read_to_string(folder.join(path))?.parse();
    let malformed = |_| io::Error::other("the position of the kept state is not a number");
    position.map(Position).map(Some).map_err(malformed)
}

/// Removes the files that no manifest with one of these numbers names.
pub(crate) fn remove_others(folder: &Path, needed: &[Index]) -> io::Result<()> {
    let named: Vec<_> =
        needed.iter().copied().flat_map(paths).map(|path| folder.join(path)).collect();
    let entries = fs::read_dir(folder.join(ROOT)).into_iter().flatten().flatten();
    entries.map(|it| it.path()).filter(|it| !named.contains(it)).try_for_each(fs::remove_file)
}

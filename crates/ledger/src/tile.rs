//! Tiles of height 8, as C2SP `tlog-tiles` names and divides a Merkle log.
//!
//! A tile of level L holds the roots of 256 complete subtrees of 256^L leaves each. The rightmost
//! tile of a level may be partial. An entry bundle holds the 256 entries below a tile of level 0.
//! The paths are `tile/L/N`, `tile/L/N.p/W`, `tile/entries/N` and `tile/entries/N.p/W`. N has
//! groups of three digits, all but the last prefixed with `x`: 1234067 is `x001/x234/067`.

use quorate_proof::tree::node_hash;
use quorate_types::Digest;
use std::fmt;

/// The number of hashes in a full tile, and of entries in a full bundle.
pub const TILE_WIDTH: u64 = 256;
/// The number of levels that a log of fewer than 2^64 entries can have.
pub const TILE_LEVELS: u8 = 8;

/// The highest level that a path may name.
const LEVEL_MAX: u8 = 63;

/// The kind of data in a tile.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum TileKind {
    /// Hashes of a level, 0 to 63.
    Hashes(u8),
    /// Entries.
    Entries,
}

/// The coordinates of a tile.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct TilePath {
    /// Hashes or entries.
    pub kind: TileKind,
    /// The tile's index within its level.
    pub n: u64,
    /// The number of hashes or entries: 256 in a full tile, 1 to 255 in a partial one.
    pub width: u16,
}

impl TilePath {
    /// Parses a path such as `tile/0/x001/234.p/5`. Returns `None` unless it is in canonical form.
    #[must_use]
    pub fn parse(path: &str) -> Option<Self> {
        let (kind, rest) = path.strip_prefix("tile/")?.split_once('/')?;
        let kind = match kind {
            "entries" => TileKind::Entries,
            level => TileKind::Hashes(level.parse().ok().filter(|level| *level <= LEVEL_MAX)?),
        };
        let (groups, width) = rest.split_once(".p/").unwrap_or((rest, "256"));
        let n = groups.replace(['x', '/'], "").parse().ok()?;
        let tile = Self { kind, n, width: width.parse().ok().filter(|width| *width > 0)? };
        // A tile has only one name, so refuse every other spelling.
        (tile.to_string() == path).then_some(tile)
    }
}

impl fmt::Display for TilePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            TileKind::Hashes(level) => write!(f, "tile/{level}/")?,
            TileKind::Entries => f.write_str("tile/entries/")?,
        }
        let mut groups = vec![self.n % 1000];
        let mut rest = self.n / 1000;
        while rest > 0 {
            groups.push(rest % 1000);
            rest /= 1000;
        }
        while let Some(group) = groups.pop() {
            if groups.is_empty() {
                write!(f, "{group:03}")?;
            } else {
                write!(f, "x{group:03}/")?;
            }
        }
        if u64::from(self.width) < TILE_WIDTH {
            write!(f, ".p/{}", self.width)?;
        }
        Ok(())
    }
}

/// Returns the root over `hashes`, or `None` unless their number is a power of two.
pub(crate) fn subtree_root(hashes: &[Digest]) -> Option<Digest> {
    if !hashes.len().is_power_of_two() {
        return None;
    }
    let mut row = hashes.to_vec();
    while row.len() > 1 {
        row = row.chunks_exact(2).map(|pair| node_hash(&pair[0], &pair[1])).collect();
    }
    row.pop()
}

/// Returns the number of hashes at `level` in a log of `size` entries: size / 256^level.
pub(crate) fn hashes_in_level(size: u64, level: u8) -> u64 {
    size.checked_shr(8 * u32::from(level)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_paths_round_trip() {
        for (path, kind, n, width) in [
            ("tile/0/000", TileKind::Hashes(0), 0, 256),
            ("tile/0/x001/234.p/5", TileKind::Hashes(0), 1234, 5),
            ("tile/63/x001/x234/067", TileKind::Hashes(63), 1_234_067, 256),
            ("tile/entries/999.p/255", TileKind::Entries, 999, 255),
            ("tile/entries/x001/000", TileKind::Entries, 1000, 256),
        ] {
            let parsed = TilePath::parse(path).unwrap();
            assert_eq!(parsed, TilePath { kind, n, width });
            assert_eq!(parsed.to_string(), path);
        }
        for n in [0, 7, 999, 1000, 999_999, 1_000_000, u64::MAX] {
            let path = TilePath { kind: TileKind::Hashes(3), n, width: 256 };
            assert_eq!(TilePath::parse(&path.to_string()), Some(path));
        }
    }

    #[test]
    fn other_spellings_of_a_path_are_refused() {
        for path in [
            "",
            "tile",
            "tile/",
            "tile/0",
            "tile/0/",
            "tile/0/0",
            "tile/0/00",
            "tile/0/0000",
            "tile/00/000",
            "tile/64/000",
            "tile/-1/000",
            "tile/+1/000",
            "tile/256/000",
            "tile/0/x000/001",
            "tile/0/x01/001",
            "tile/0/001/002",
            "tile/0/x001",
            "tile/0/x001/x002",
            "tile/0/000.p/0",
            "tile/0/000.p/256",
            "tile/0/000.p/05",
            "tile/0/000.p/",
            "tile/0/000.p",
            "tile/0/000.p/5/",
            "tile/0/000.p/5.p/5",
            "/tile/0/000",
            "tile/0/000/",
            "tile//000",
            "tile/data/000",
            "tile/0/x018/x446/x744/x073/x709/x551/616",
            "tile/0/०००",
        ] {
            assert_eq!(TilePath::parse(path), None, "{path}");
        }
    }
}

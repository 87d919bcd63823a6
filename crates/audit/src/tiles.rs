//! Rebuilds the Merkle tree's tiles from the entries, and compares them with the published ones.

use crate::{
    finding::{AuditResult, Finding},
    source::LogSource,
};
use quorate_ledger::TileKind;
use quorate_proof::{node_hash, tree::Frontier};
use quorate_types::Digest;

/// The partial tile of each level, and the full tiles that have not been compared yet.
#[derive(Default)]
pub(crate) struct TileChecker {
    levels: Vec<Tile>,
    full: Vec<Tile>,
    /// How many tiles were compared.
    pub(crate) compared: u64,
}

struct Tile {
    level: u8,
    n: u64,
    hashes: Vec<Digest>,
}

/// Returns how many entries one hash at this level covers.
fn entries_per_hash(level: u8) -> u64 {
    1_u64.checked_shl(8 * u32::from(level)).unwrap_or(u64::MAX)
}

impl TileChecker {
    /// Adds the next entry's leaf hash.
    pub(crate) fn push(&mut self, leaf: Digest) {
        let mut hash = leaf;
        for level in 0..8_u8 {
            let position = usize::from(level);
            if self.levels.len() == position {
                self.levels.push(Tile { level, n: 0, hashes: Vec::new() });
            }
            let Some(current) = self.levels.get_mut(position) else { return };
            current.hashes.push(hash);
            if current.hashes.len() < 256 {
                return;
            }
            let hashes = std::mem::take(&mut current.hashes);
            hash = subtree_root(&hashes);
            self.full.push(Tile { level, n: current.n, hashes });
            current.n += 1;
        }
    }

    /// Compares the full tiles with those that the source publishes. At the end of the log, also
    /// compares the partial tiles.
    pub(crate) async fn compare(
        &mut self,
        source: &mut LogSource,
        at_end: bool,
    ) -> AuditResult<()> {
        let mut tiles = std::mem::take(&mut self.full);
        if at_end {
            tiles.extend(self.levels.drain(..).filter(|tile| !tile.hashes.is_empty()));
        }
        for tile in &tiles {
            self.compare_tile(source, tile).await?;
        }
        Ok(())
    }

    async fn compare_tile(&mut self, source: &mut LogSource, tile: &Tile) -> AuditResult<()> {
        let Tile { level, n, hashes } = tile;
        let published = source.tile(TileKind::Hashes(*level), *n, hashes.len() as u64).await?;
        let first = n * 256;
        let entry = |position: u64| (first + position).saturating_mul(entries_per_hash(*level));
        for (position, hash) in (0..).zip(hashes) {
            let offset = usize::try_from(position).unwrap_or(usize::MAX).saturating_mul(32);
            if published.get(offset..offset.saturating_add(32)) != Some(&hash.0[..]) {
                let reason = format!("the tile of level {level} does not match the entries");
                return Err(Finding::at(entry(position), "audit-tile", reason).into());
            }
        }
        if published.len() != hashes.len() * 32 {
            let reason = format!("the tile of level {level} has more hashes than it should");
            return Err(Finding::at(entry(hashes.len() as u64), "audit-tile", reason).into());
        }
        self.compared += 1;
        Ok(())
    }
}

/// Returns the Merkle root of 256 hashes.
fn subtree_root(hashes: &[Digest]) -> Digest {
    let mut row = hashes.to_vec();
    while row.len() > 1 {
        row = row.chunks(2).map(|pair| node_hash(&pair[0], &pair[pair.len() - 1])).collect();
    }
    row.first().copied().unwrap_or(Frontier::new().root())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proof::leaf_hash;

    #[test]
    fn a_full_tile_hashes_to_the_root_of_its_leaves() {
        let leaves: Vec<Digest> = (0..=255_u8).map(|i| leaf_hash(&[i])).collect();
        let mut frontier = Frontier::new();
        let mut tiles = TileChecker::default();
        for leaf in &leaves {
            frontier.push(*leaf);
            tiles.push(*leaf);
        }
        assert_eq!(subtree_root(&leaves), frontier.root());
        assert_eq!(tiles.full.len(), 1);
        assert_eq!(tiles.levels[1].hashes, [frontier.root()]);
        assert_eq!(
            (entries_per_hash(0), entries_per_hash(1), entries_per_hash(2)),
            (1, 256, 65_536)
        );
    }
}

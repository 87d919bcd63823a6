//! The Merkle tree of RFC 6962: hashes, inclusion paths, and the frontier of a growing log.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Sha256};

/// Returns the SHA-256 of the bytes.
#[must_use]
pub fn sha256(bytes: &[u8]) -> Digest {
    Sha256::of(&[bytes])
}

/// The hash of a leaf: SHA-256(0x00 || data). RFC 6962 section 2.1.
#[must_use]
pub fn leaf_hash(data: &[u8]) -> Digest {
    Sha256::of(&[&[0], data])
}

/// The hash of an inner node: SHA-256(0x01 || left || right). RFC 6962 section 2.1.
#[must_use]
pub fn node_hash(left: &Digest, right: &Digest) -> Digest {
    // Hashing one buffer takes half as long as feeding the hasher three pieces.
    let mut node = [1; 1 + 2 * Digest::SIZE];
    let (_, digests) = node.split_at_mut(1);
    digests[..Digest::SIZE].copy_from_slice(&left.0);
    digests[Digest::SIZE..].copy_from_slice(&right.0);
    sha256(&node)
}

/// The root of the empty tree: the SHA-256 of the empty string.
#[must_use]
pub fn empty_root() -> Digest {
    sha256(&[])
}

/// Computes the root from a leaf and its inclusion path. Returns `None` if `index` is not below
/// `size`, or if the path has the wrong length for this index and size.
///
/// RFC 9162 section 2.1.3.2. The path goes from the leaf's sibling up.
#[must_use]
pub fn root_from_path(leaf: &Digest, index: u64, size: u64, path: &[Digest]) -> Option<Digest> {
    if index >= size {
        return None;
    }
    let mut position = index;
    let mut last = size - 1;
    let mut root = *leaf;
    for sibling in path {
        if last == 0 {
            return None;
        }
        if position & 1 == 1 || position == last {
            root = node_hash(sibling, &root);
            // A last node without a right sibling is its own parent. Climb to a right child.
            let climb = if position & 1 == 1 { 0 } else { position.trailing_zeros().min(63) };
            position >>= climb;
            last >>= climb;
        } else {
            root = node_hash(&root, sibling);
        }
        position >>= 1;
        last >>= 1;
    }
    (last == 0).then_some(root)
}

/// The right edge of a growing Merkle tree: the roots of its complete subtrees, largest first.
///
/// It holds at most 64 digests. They are enough to compute the root, and the inclusion paths of the
/// leaves that are appended next.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default, Eq, PartialEq)]
pub struct Frontier {
    size: u64,
    peaks: Vec<Digest>,
}

impl Frontier {
    /// Creates the frontier of the empty log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a frontier from its parts, or returns `None` without one peak per set bit of `size`.
    #[must_use]
    pub fn from_peaks(size: u64, peaks: Vec<Digest>) -> Option<Self> {
        (peaks.len() == size.count_ones() as usize).then_some(Self { size, peaks })
    }

    /// The number of leaves.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The roots of the complete subtrees, largest first.
    #[must_use]
    pub fn peaks(&self) -> &[Digest] {
        &self.peaks
    }

    /// Computes the root of the tree.
    #[must_use]
    pub fn root(&self) -> Digest {
        let mut smaller = self.peaks.iter().rev();
        let Some(&smallest) = smaller.next() else { return empty_root() };
        smaller.fold(smallest, |right, left| node_hash(left, &right))
    }

    /// Appends one leaf hash.
    pub fn push(&mut self, leaf: Digest) {
        let mut node = leaf;
        for _ in 0..self.size.trailing_ones() {
            let Some(left) = self.peaks.pop() else { break };
            node = node_hash(&left, &node);
        }
        self.peaks.push(node);
        self.size += 1;
    }

    /// Appends leaf hashes, and returns the inclusion path of each in the resulting tree.
    ///
    /// Each new node is hashed once, so that a slot of `k` entries costs about `2k` hashes.
    pub fn append(&mut self, leaves: &[Digest]) -> Vec<Vec<Digest>> {
        let before = self.size;
        let size = leaves.iter().fold(before, |size, _| size.saturating_add(1));
        let levels = Levels::new(self, leaves, size);
        let paths = (before..size).map(|index| levels.path(index)).collect();
        *self = Self { size, peaks: levels.peaks() };
        paths
    }

    /// Returns the path that [`Self::append`] would give the one of these leaves with this index.
    #[must_use]
    pub fn path_after(&self, leaves: &[Digest], index: u64) -> Vec<Digest> {
        Levels::new(self, leaves, self.size.saturating_add(leaves.len() as u64)).path(index)
    }
}

/// The complete nodes that an append touches, level by level, and the incomplete right edge.
struct Levels {
    size: u64,
    levels: Vec<Level>,
}

/// One level of the tree: its complete nodes from position `first` on, and the root of the leaves
/// to their right.
struct Level {
    first: u64,
    nodes: Vec<Digest>,
    edge: Option<Digest>,
}

impl Level {
    fn node(&self, position: u64) -> Option<&Digest> {
        self.nodes.get(usize::try_from(position.checked_sub(self.first)?).ok()?)
    }
}

impl Levels {
    /// Computes the nodes that appending `leaves` to `frontier` creates. `size` is the new size.
    fn new(frontier: &Frontier, leaves: &[Digest], size: u64) -> Self {
        let mut peaks = frontier.peaks.iter().rev();
        let mut levels: Vec<Level> =
            Vec::with_capacity((u64::BITS - size.leading_zeros()) as usize);
        // Reserve room for the peak that may be inserted at the front.
        let mut nodes = Vec::with_capacity(leaves.len() + 1);
        nodes.extend_from_slice(leaves);
        let mut edge = None;
        let mut old = frontier.size;
        let mut new = size;
        while new > 0 {
            let mut first = old;
            if old & 1 == 1
                && let Some(&peak) = peaks.next()
            {
                // The peak is the left sibling of the first new node at this level.
                nodes.insert(0, peak);
                first -= 1;
            }
            let mut parents = Vec::with_capacity(nodes.len() / 2 + 1);
            parents.extend(nodes.as_chunks().0.iter().map(|[left, right]| node_hash(left, right)));
            let level = Level { first, nodes, edge };
            if new & 1 == 1
                && let Some(last) = level.node(new - 1)
            {
                edge = Some(edge.map_or(*last, |edge| node_hash(last, &edge)));
            }
            levels.push(level);
            nodes = parents;
            old >>= 1;
            new >>= 1;
        }
        Self { size, levels }
    }

    /// Returns the inclusion path of an appended leaf.
    fn path(&self, index: u64) -> Vec<Digest> {
        let mut path = Vec::with_capacity(self.levels.len());
        let mut position = index;
        for (height, level) in self.levels.iter().enumerate() {
            let complete = self.size >> height;
            let sibling = position ^ 1;
            if sibling < complete {
                path.extend(level.node(sibling));
            } else if sibling == complete {
                path.extend(level.edge);
            }
            position >>= 1;
        }
        path
    }

    /// Returns the peaks at the new size.
    fn peaks(&self) -> Vec<Digest> {
        let complete = |(height, level): (usize, &Level)| {
            let count = self.size >> height;
            if count & 1 == 1 { level.node(count - 1).copied() } else { None }
        };
        self.levels.iter().enumerate().rev().filter_map(complete).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A literal implementation of RFC 6962 section 2.1.
    fn root(leaves: &[Digest]) -> Digest {
        match leaves {
            [] => empty_root(),
            [leaf] => *leaf,
            _ => {
                let (left, right) = leaves.split_at(leaves.len().next_power_of_two() / 2);
                node_hash(&root(left), &root(right))
            }
        }
    }

    /// A literal implementation of RFC 6962 section 2.1.1.
    fn path(index: usize, leaves: &[Digest]) -> Vec<Digest> {
        if leaves.len() <= 1 {
            return Vec::new();
        }
        let split = leaves.len().next_power_of_two() / 2;
        let (left, right) = leaves.split_at(split);
        let (mut below, other) = if index < split {
            (path(index, left), root(right))
        } else {
            (path(index - split, right), root(left))
        };
        below.push(other);
        below
    }

    fn leaves(count: u8) -> Vec<Digest> {
        (0..count).map(|number| leaf_hash(&[number])).collect()
    }

    #[test]
    fn the_empty_tree_has_the_hash_of_the_empty_string() {
        assert_eq!(
            Frontier::new().root().to_string(),
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
        );
    }

    #[test]
    fn every_append_gives_the_paths_that_the_rfc_defines() {
        for before in 0..35 {
            for added in 0..20 {
                let all = leaves(before + added);
                let (old, new) = all.split_at(usize::from(before));
                let mut frontier = Frontier::new();
                old.iter().for_each(|&leaf| frontier.push(leaf));
                assert_eq!(frontier.root(), root(old));
                let paths = frontier.append(new);
                assert_eq!((frontier.size(), frontier.root()), (all.len() as u64, root(&all)));
                let mut pushed = Frontier::new();
                all.iter().for_each(|&leaf| pushed.push(leaf));
                assert_eq!(frontier, pushed);
                for (offset, found) in paths.iter().enumerate() {
                    assert_eq!(found, &path(old.len() + offset, &all), "{before} + {added}");
                }
            }
        }
    }

    #[test]
    fn a_path_leads_to_the_root_only_with_its_own_index_and_length() {
        for size in 1..40 {
            let all = leaves(size);
            for index in 0..usize::from(size) {
                let correct = path(index, &all);
                for claimed in 0..u64::from(size) + 2 {
                    let found = root_from_path(&all[index], claimed, u64::from(size), &correct);
                    assert_eq!(found == Some(root(&all)), claimed == index as u64);
                }
                let mut longer = correct.clone();
                longer.push(Digest::ZERO);
                assert_eq!(root_from_path(&all[index], index as u64, size.into(), &longer), None);
                if let Some((_, shorter)) = correct.split_last() {
                    assert_eq!(
                        root_from_path(&all[index], index as u64, size.into(), shorter),
                        None
                    );
                }
            }
        }
    }

    #[test]
    fn a_path_in_the_largest_tree_does_not_overflow() {
        let path = vec![Digest::ZERO; 64];
        // With an odd number of leaves, the last leaf has one sibling fewer.
        assert!(root_from_path(&Digest::ZERO, u64::MAX - 1, u64::MAX, &path[..63]).is_some());
        assert!(root_from_path(&Digest::ZERO, u64::MAX - 1, u64::MAX, &path).is_none());
        assert!(root_from_path(&Digest::ZERO, 0, u64::MAX, &path).is_some());
        assert!(root_from_path(&Digest::ZERO, 1 << 63, (1 << 63) + 1, &path[..1]).is_some());
        assert_eq!(root_from_path(&Digest::ZERO, u64::MAX, u64::MAX, &path), None);
    }

    #[test]
    fn peaks_that_do_not_fit_the_size_are_refused() {
        assert!(Frontier::from_peaks(5, vec![Digest::ZERO; 2]).is_some());
        assert!(Frontier::from_peaks(5, vec![Digest::ZERO; 3]).is_none());
        assert!(Frontier::from_peaks(0, Vec::new()).is_some());
    }
}

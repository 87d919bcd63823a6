//! Records which blocks CometBFT holds, because the replica must know that before CometBFT runs.
//!
//! At its start CometBFT asks for the application's height (`Info`). It refuses to start if that
//! height is above the last block that reached `Commit`, or below the blocks that it still keeps.

use quorate_system::locked;
use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Mutex,
};

/// The range of blocks that CometBFT can replay.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Heights {
    /// CometBFT sent `Commit` for this block. The real height may be higher.
    pub(super) committed: u64,
    /// CometBFT may have pruned the blocks below this one.
    pub(super) base: u64,
}

impl Heights {
    /// Returns the height for `Info`, after the replica has received all blocks through `passed`.
    ///
    /// State transfer can bring the replica above CometBFT, and a lost log can leave it below. The
    /// engine ignores old blocks, and waits for state transfer where blocks are missing.
    pub(super) fn for_handshake(self, passed: u64) -> u64 {
        passed.max(self.base.saturating_sub(1)).min(self.committed)
    }

    /// Earlier releases read and write only the first line.
    fn text(self) -> String {
        format!("{0:020}\n{0:020}\n{1:020}\n", self.committed, self.base)
    }

    fn parse(text: &str) -> Self {
        let mut lines = text.lines().map(|line| line.parse::<u64>().unwrap_or(0));
        let [finalized, committed, base] = [(); 3].map(|()| lines.next().unwrap_or(0));
        // Earlier releases wrote the first line at `FinalizeBlock`, one step before `Commit`.
        Self { committed: committed.max(finalized.saturating_sub(1)), base }
    }
}

/// [`Heights`] in a file among CometBFT's own data, so that both are lost together.
#[derive(Debug)]
pub(super) struct HeightsFile {
    file: File,
    heights: Mutex<Heights>,
}

impl HeightsFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = Vec::new();
        (&file).take(64).read_to_end(&mut bytes)?;
        Ok(Self { file, heights: Mutex::new(Heights::parse(&String::from_utf8_lossy(&bytes))) })
    }

    pub(super) fn get(&self) -> Heights {
        *locked(&self.heights)
    }

    /// Changes the heights without a sync: a `committed` that is too low only repeats blocks.
    pub(super) fn update(&self, change: impl FnOnce(&mut Heights)) -> io::Result<()> {
        let mut heights = locked(&self.heights);
        change(&mut heights);
        self.file.write_all_at(heights.text().as_bytes(), 0)
    }

    /// A new `base` must be durable before CometBFT prunes.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::frames::tests::random_numbers, *};

    #[test]
    fn heights_survive_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let open = || HeightsFile::open(&folder.path().join("heights")).unwrap();
        assert_eq!(open().get(), Heights::default());
        let heights = Heights { committed: 12_345, base: 7 };
        open().update(|it| *it = heights).unwrap();
        assert_eq!(open().get(), heights);
    }

    #[test]
    fn the_height_of_an_earlier_release_may_not_have_been_committed() {
        assert_eq!(Heights::parse(&format!("{:020}\n", 9)), Heights { committed: 8, base: 0 });
        let mut downgraded = Heights { committed: 5, base: 2 }.text();
        downgraded.replace_range(..20, &format!("{:020}", 9));
        assert_eq!(Heights::parse(&downgraded), Heights { committed: 8, base: 2 });
    }

    #[test]
    fn the_handshake_names_a_block_from_which_cometbft_can_replay() {
        let heights = Heights { committed: 20, base: 10 };
        assert_eq!([0, 9, 15, 20, 900].map(|it| heights.for_handshake(it)), [9, 9, 15, 20, 20]);
    }

    #[test]
    fn any_text_gives_heights_that_read_back() {
        for seed in 0..2_000 {
            let mut next = random_numbers(seed);
            let digit = |number: u64| char::from(b"0199\n-x"[number as usize % 7]);
            let text: String = (0..next() % 64).map(|_| digit(next())).collect();
            let heights = Heights::parse(&text);
            assert_eq!(Heights::parse(&heights.text()), heights, "seed {seed}");
        }
    }
}

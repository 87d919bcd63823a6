//! Describes one file: as it really is, and as a program sees it.

use crate::rights::Rights;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::sha256;
use quorate_system::clock::since_epoch;
use quorate_version::{layout::is_set_time, rules::user::Owner};
use rustix::{
    fs::{AtFlags, FileType, Statx, StatxFlags, StatxTimestamp, makedev, statx},
    path::Arg,
    time::{ClockId, Timespec, clock_gettime},
};
use std::{
    os::fd::AsFd,
    sync::LazyLock,
    time::{Duration, SystemTime},
};

const PER_SECOND: i64 = 1_000_000_000;

/// A time, in nanoseconds since the Unix epoch. Years before 1678 and after 2262 are cut off.
#[derive(
    BorshDeserialize,
    BorshSerialize,
    Clone,
    Copy,
    Debug,
    Default,
    Eq,
    Hash,
    Ord,
    PartialEq,
    PartialOrd,
)]
pub struct Nanos(pub i64);

impl Nanos {
    /// Joins seconds and nanoseconds.
    pub fn of(seconds: i64, nanoseconds: i64) -> Self {
        Self(seconds.saturating_mul(PER_SECOND).saturating_add(nanoseconds))
    }

    /// Returns the seconds and the nanoseconds.
    pub fn parts(self) -> (i64, i64) {
        (self.0.div_euclid(PER_SECOND), self.0.rem_euclid(PER_SECOND))
    }

    /// Returns the earliest real time that the kernel can still give a file.
    pub fn of_kernel() -> Self {
        let Timespec { tv_sec, tv_nsec } = clock_gettime(ClockId::RealtimeCoarse);
        Self::of(tv_sec, tv_nsec)
    }
}

impl From<Duration> for Nanos {
    fn from(since_epoch: Duration) -> Self {
        Self(since_epoch.as_nanos().try_into().unwrap_or(i64::MAX))
    }
}

impl From<SystemTime> for Nanos {
    fn from(time: SystemTime) -> Self {
        time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().into()
    }
}

impl From<StatxTimestamp> for Nanos {
    fn from(time: StatxTimestamp) -> Self {
        Self::of(time.tv_sec, time.tv_nsec.into())
    }
}

/// Returns an inode number for these bytes. It has 52 bits, so that JavaScript holds it exactly.
pub fn number_of(name: &[u8]) -> u64 {
    let hash = sha256(name).0;
    u64::from_be_bytes(std::array::from_fn(|at| hash[at])) >> 12
}

/// What tells a real file from all others. Real numbers return, so its birth counts too.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct FileKey {
    pub(crate) device: u64,
    /// The real inode number.
    pub inode: u64,
    pub(crate) birth: Nanos,
}

/// No real device has this bit.
pub(crate) const NO_DEVICE: u64 = 1 << 63;

impl FileKey {
    /// Whether this names a file of an image, which gets another key when the overlay copies it.
    pub fn is_listed(self) -> bool {
        self.device & NO_DEVICE != 0
    }

    pub(crate) fn spread(self) -> u64 {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        let mix = |sum: u64, word: u64| (sum ^ word).wrapping_mul(ODD).rotate_left(32);
        [self.device, self.inode, self.birth.0.cast_unsigned(), 0].into_iter().fold(0, mix)
    }
}

/// What the kernel says about a file.
#[derive(Clone, Copy, Debug)]
pub struct RealFile(pub Statx);

impl RealFile {
    /// Examines a path without following its last link, or the descriptor if the path is empty.
    pub fn at(folder: impl AsFd, path: impl Arg) -> rustix::io::Result<Self> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        let fields = StatxFlags::BASIC_STATS | StatxFlags::BTIME | StatxFlags::MNT_ID;
        let mut found = statx(folder, path, flags, fields)?;
        // An older tmpfs has no births, and a new one repeats the numbers of the last. Only one
        // process sees each.
        if found.stx_mask & StatxFlags::BTIME.bits() == 0 {
            static FIRST_USE: LazyLock<Duration> = LazyLock::new(since_epoch);
            found.stx_btime.tv_sec = FIRST_USE.as_secs().cast_signed();
            found.stx_btime.tv_nsec = FIRST_USE.subsec_nanos();
        }
        Ok(Self(found))
    }

    /// Returns its key, unless it was examined through an overlay.
    pub fn key(&self) -> FileKey {
        let device = makedev(self.0.stx_dev_major, self.0.stx_dev_minor);
        FileKey { device, inode: self.0.stx_ino, birth: self.0.stx_btime.into() }
    }

    /// Returns its type.
    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.0.stx_mode.into())
    }

    /// Whether it still has a name.
    pub fn is_linked(&self) -> bool {
        self.0.stx_nlink > 0
    }
}

/// What a program sees of a file, besides its size and its count of links.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Row {
    /// Who may use it.
    pub rights: Rights,
    /// Its inode number.
    pub number: u64,
    /// Whether that number is final, because a program may know it.
    pub is_examined: bool,
    /// When it was created.
    pub born: Nanos,
    /// Reading does not change this time.
    pub accessed: Nanos,
    /// When its bytes last changed.
    pub modified: Nanos,
    /// When its bytes or its row last changed.
    pub changed: Nanos,
    /// Whether it has lost its last name. It may still be open.
    pub is_gone: bool,
    /// Whether it was mapped for writing. The kernel reports no write through a mapping.
    pub is_mapped: bool,
    /// While it is open for writing, the number of its watch. Only the table changes it.
    pub watch: Option<i32>,
    /// The first gap in the reports of writes in which it may have been written. Likewise.
    pub doubted_since: Option<u32>,
}

impl Row {
    /// Returns a row with a final number, whose times are all equal.
    pub fn new(rights: Rights, number: u64, time: Nanos) -> Self {
        Self {
            rights,
            number,
            is_examined: true,
            born: time,
            accessed: time,
            modified: time,
            changed: time,
            is_gone: false,
            is_mapped: false,
            watch: None,
            doubted_since: None,
        }
    }

    /// Returns the row of a file that the replica has supplied at this path. It is unclaimed,
    /// unless it is a folder like `/tmp`. If nobody has set its time, it has that of the `start`.
    pub fn of_supplied(real: &RealFile, path: &[u8], start: Nanos) -> Self {
        let mode = u32::from(real.0.stx_mode);
        let is_temporary = real.kind() == FileType::Directory && mode & 0o7777 == 0o1777;
        let words = |time: StatxTimestamp| [time.tv_sec.cast_unsigned(), time.tv_nsec.into()];
        let has_time = is_set_time(words(real.0.stx_mtime), words(real.0.stx_ctime));
        let time = if has_time { real.0.stx_mtime.into() } else { start };
        Self::new(Rights::new(is_temporary.then(Owner::default), mode), number_of(path), time)
    }

    /// Notes a change of its bytes, or of a folder's entries.
    pub fn touch(&mut self, time: Nanos) {
        self.modified = time;
        self.changed = time;
        self.doubted_since = None;
    }

    /// Whether a write may change its times without a stop.
    pub fn is_watched(&self) -> bool {
        self.watch.is_some()
    }
}

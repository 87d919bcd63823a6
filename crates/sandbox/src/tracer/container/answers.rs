//! Writes what a program learns of a file: the result of `stat`, and a receipt for its library.

use super::{
    nodes::{Described, Node},
    paths::Walker,
    users::Users,
};
use crate::tracer::{
    SystemCall,
    attributes::{DEVICE, FOLDER_BYTES, blocks_of, owners::Answer},
    library,
};
use quorate_inodes::{Access, Nanos, Row};
use rustix::fs::{FileType, StatxFlags};

/// In a receipt, this bit says that its rights also hold for the thread's real ids.
const FOR_REAL_IDS: u64 = 0o10;

fn words_of(times: &[Nanos]) -> impl Iterator<Item = u64> {
    times.iter().flat_map(|time| <[i64; 2]>::from(time.parts())).map(i64::cast_unsigned)
}

fn pair(low: u32, high: u32) -> u64 {
    u64::from(low) | u64::from(high) << 32
}

/// Whether its mount refuses a write. A pipe or a socket can be written on any.
pub(super) fn is_read_only(node: &Node) -> bool {
    node.mount.is_read_only && !matches!(node.real.kind(), FileType::Fifo | FileType::Socket)
}

/// Writes a `struct stat` or a `struct statx`.
pub(super) fn write(walker: &Walker<'_, '_>, answer: Answer, file: &Described) -> Option<()> {
    let Row { rights, number, born, accessed, modified, changed, .. } = file.row;
    let owner = walker.nodes.seen_owner(file, walker.actor.ids);
    let real = &file.node.real.0;
    let size = if rights.is_folder() { FOLDER_BYTES } else { real.stx_size };
    let mut words = Vec::with_capacity(32);
    if answer.is_statx {
        let fields = StatxFlags::BASIC_STATS | StatxFlags::BTIME | StatxFlags::MNT_ID;
        words.extend([pair(fields.bits(), real.stx_blksize), real.stx_attributes.bits()]);
        words.extend([pair(real.stx_nlink, owner.user), pair(owner.group, rights.mode)]);
        words.extend([number, size, blocks_of(size), real.stx_attributes_mask.bits()]);
        words.extend(words_of(&[accessed, born, changed, modified]));
        words.extend([0, DEVICE << 32, real.stx_mnt_id]);
        words.resize(32, 0);
    } else {
        words.extend([DEVICE, number, real.stx_nlink.into(), pair(rights.mode, owner.user)]);
        words.extend([owner.group.into(), 0, size, real.stx_blksize.into(), blocks_of(size)]);
        words.extend(words_of(&[accessed, modified, changed]));
        words.resize(18, 0);
    }
    write_all(walker, answer.address, &words)
}

fn write_all(walker: &Walker<'_, '_>, address: u64, words: &[u64]) -> Option<()> {
    walker.thread.write(address, &Vec::from_iter(words.iter().flat_map(|word| word.to_ne_bytes())))
}

/// Where the library in `answers/rows.c` wants leave to repeat an answer.
pub(super) struct Receipt {
    address: u64,
    user_changes: u64,
    holds_for_real_ids: bool,
}

impl Receipt {
    /// All threads of a process share its receipts, so they must have equal rights.
    pub(super) fn asked_by(call: &SystemCall, users: &Users) -> Option<Self> {
        let address = library::receipt_address(call)?;
        let own = users.of(call.thread);
        let holds_for_real_ids = own.real_actor() == own.actor();
        let is_for_others = call.number == libc::SYS_faccessat && !holds_for_real_ids;
        (!is_for_others && users.is_like_its_process(call.thread)).then_some(Self {
            address,
            user_changes: users.changes,
            holds_for_real_ids,
        })
    }

    pub(super) fn give(&self, walker: &Walker<'_, '_>, file: &Described) {
        let Row { rights, number, born, accessed, modified, changed, .. } = file.row;
        let real = &file.node.real.0;
        // The library notices a write by this time, which stays the same within one tick.
        if file.row.is_watched() && Nanos::from(real.stx_ctime) >= Nanos::of_kernel() {
            return;
        }
        let owner = walker.nodes.seen_owner(file, walker.actor.ids);
        let mut access = walker.actor.access_to(&rights);
        if is_read_only(&file.node) {
            access.remove(Access::WRITE_OK);
        }
        let further = if self.holds_for_real_ids { FOR_REAL_IDS } else { 0 };
        let table = &walker.table;
        let mut words = vec![table.word_of(file.key), table.serial(), self.user_changes];
        words.extend([real.stx_ino, access.bits() as u64 | further, pair(owner.user, owner.group)]);
        words.extend([rights.mode.into(), number]);
        words.extend(words_of(&[accessed, born, changed, modified]));
        write_all(walker, self.address, &words);
    }
}

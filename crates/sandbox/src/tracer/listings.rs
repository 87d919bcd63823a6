//! Sorts the listings of folders, because each file system has its own order.
//!
//! Before edition 4, only the result of each call is sorted, so a long listing differs. From then
//! on, the tracer reads the whole folder at a call from position 0, and serves it in pieces.
//!
//! The kernel runs an `lseek` instead of such a call, to a position that names the listing and the
//! next entry. So rewinding and shared descriptors work unaided. A listing is kept until its end,
//! because programs delete entries while they list them.

use super::{Action, AfterCall, SystemCall, thread::Thread};
use nix::unistd::Pid;
use rustix::{
    fs::{FileType, Mode, OFlags, PROC_SUPER_MAGIC, RawDir, statfs},
    io::Errno,
};
use std::{
    collections::VecDeque,
    fs,
    mem::MaybeUninit,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::Path,
};

/// An entry has its inode, the position after it, its length, its type and its name.
const NAME_OFFSET: usize = 19;

/// A position has a listing's number above an entry's. It stays below 2^31, as some file systems
/// require. The listing 0 is never kept, and a larger folder is left to the kernel.
const ENTRY_BITS: u32 = 21;
const ENTRIES_MAX: usize = (1 << ENTRY_BITS) - 1;
const LISTINGS_MAX: usize = 1_000;
const END: u64 = (1 << 31) - 2;

/// The most entries in all kept listings, besides the newest.
const KEPT_ENTRIES_MAX: usize = 1 << 20;

const BUFFER_BYTES: usize = 32 << 10;

#[derive(Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Entry {
    pub(super) name: Box<[u8]>,
    pub(super) inode: u64,
    kind: u8,
}

struct Listing {
    number: u64,
    /// The folder's device and inode.
    folder: [u64; 2],
    pub entries: Vec<Entry>,
}

pub(super) struct Listings {
    sorts_whole_folders: bool,
    /// The unfinished listings, with the one that was used last at the back.
    kept: VecDeque<Listing>,
}

impl Listings {
    pub(super) fn new(sorts_whole_folders: bool) -> Self {
        Self { sorts_whole_folders, kept: VecDeque::new() }
    }

    /// `number` may change the numbers in a listing that was just read.
    pub(super) fn handle(
        &mut self,
        call: &SystemCall,
        number: impl FnOnce(&mut [Entry]),
    ) -> Option<Action> {
        if call.number != libc::SYS_getdents64 {
            return None;
        }
        let served = if self.sorts_whole_folders { self.serve(call, number) } else { None };
        served.or(Some(Action::Finish(AfterCall::Listing(call.arguments[1]))))
    }

    fn serve(&mut self, call: &SystemCall, number: impl FnOnce(&mut [Entry])) -> Option<Action> {
        let [descriptor, address, room, ..] = call.arguments;
        let link = call.thread.descriptor(descriptor);
        let open = OpenFolder::of(call.thread, descriptor)?;
        // The tracer would see other processes there than the program does.
        if statfs(&link).ok()?.f_type == PROC_SUPER_MAGIC {
            return None;
        }
        if open.position == END {
            return Some(Action::Return(0));
        }
        let folder = link.metadata().ok().map(|folder| [folder.dev(), folder.ino()])?;
        let entries = match self.take(open.position >> ENTRY_BITS, folder) {
            Some(entries) => entries,
            None => {
                let mut entries = open.read(&link)?;
                number(&mut entries);
                entries
            }
        };
        let first = open.position as usize & ENTRIES_MAX;
        let number = self.free_number(open.position >> ENTRY_BITS);
        let (bytes, position) = encode(&entries, first, number, room as u32 as usize);
        if position != END {
            self.keep(Listing { number, folder, entries });
        }
        if bytes.is_empty() && position != END {
            return Some(Action::fail(Errno::INVAL));
        }
        call.thread.write(address, &bytes)?;
        Some(Action::SeekInstead { position, result: bytes.len() as u64 })
    }

    fn take(&mut self, number: u64, folder: [u64; 2]) -> Option<Vec<Entry>> {
        let is_named = |listing: &Listing| listing.number == number && listing.folder == folder;
        Some(self.kept.remove(self.kept.iter().rposition(is_named)?)?.entries)
    }

    fn free_number(&self, former: u64) -> u64 {
        let is_free = |number: &u64| self.kept.iter().all(|listing| listing.number != *number);
        let usable = 1..=LISTINGS_MAX as u64 + 1;
        let former = usable.contains(&former).then_some(former);
        former.into_iter().chain(usable).find(is_free).unwrap_or(0)
    }

    /// A listing that is forgotten too early is read again.
    fn keep(&mut self, listing: Listing) {
        let mut entries: usize = self.kept.iter().map(|listing| listing.entries.len()).sum();
        while (self.kept.len() >= LISTINGS_MAX || entries > KEPT_ENTRIES_MAX)
            && let Some(oldest) = self.kept.pop_front()
        {
            entries -= oldest.entries.len();
        }
        self.kept.push_back(listing);
    }
}

/// What the kernel says of a descriptor through which the program may list.
struct OpenFolder {
    position: u64,
    /// Its mount and its inode. Linux shows the latter from version 5.14 on.
    place: [Option<u64>; 2],
}

impl OpenFolder {
    fn of(thread: Thread, descriptor: u64) -> Option<Self> {
        let text =
            fs::read_to_string(thread.entry(format_args!("fdinfo/{}", descriptor as i32))).ok()?;
        let number = |label, radix| {
            let line = text.lines().find_map(|line| line.strip_prefix(label))?;
            u64::from_str_radix(line.trim(), radix).ok()
        };
        // Landlock lets a program open any folder in this way.
        if number("flags:", 8)? & libc::O_PATH as u64 != 0 {
            return None;
        }
        Some(Self {
            position: number("pos:", 10)?,
            place: [number("mnt_id:", 10), number("ino:", 10)],
        })
    }

    /// Returns the sorted entries, unless another thread has replaced the descriptor meanwhile.
    fn read(&self, link: &Path) -> Option<Vec<Entry>> {
        let folder =
            rustix::fs::open(link, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()?;
        if Self::of(Thread(Pid::this()), folder.as_raw_fd() as u64)?.place != self.place {
            return None;
        }
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = RawDir::new(folder, &mut buffer);
        let mut entries = Vec::new();
        while let Some(entry) = reader.next() {
            if entries.len() == ENTRIES_MAX {
                return None;
            }
            let entry = entry.ok()?;
            let kind = match entry.file_type() {
                FileType::Unknown => libc::DT_UNKNOWN,
                known => (known.as_raw_mode() >> 12) as u8,
            };
            entries.push(Entry {
                name: entry.file_name().to_bytes().into(),
                inode: entry.ino(),
                kind,
            });
        }
        entries.sort_unstable();
        Some(entries)
    }
}

/// Returns as many entries from the `first` on as fit, and the position after them.
fn encode(entries: &[Entry], first: usize, number: u64, room: usize) -> (Vec<u8>, u64) {
    let position_of =
        |next: usize| if next >= entries.len() { END } else { number << ENTRY_BITS | next as u64 };
    let mut bytes = Vec::new();
    let mut next = first;
    while let Some(entry) = entries.get(next) {
        let length = (NAME_OFFSET + entry.name.len() + 1).next_multiple_of(8);
        let end = bytes.len() + length;
        if end > room {
            break;
        }
        next += 1;
        bytes.extend(entry.inode.to_ne_bytes());
        bytes.extend(position_of(next).to_ne_bytes());
        bytes.extend((length as u16).to_ne_bytes());
        bytes.push(entry.kind);
        bytes.extend(&entry.name);
        bytes.resize(end, 0);
    }
    (bytes, position_of(next))
}

/// Sorts the entries that one `getdents64` returned.
pub(super) fn sort_piece(thread: Thread, address: u64, length: usize) -> Option<()> {
    let listing = thread.read(address, length)?;
    let mut rest = &listing[..];
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let length = u16::from_ne_bytes(*rest.get(16..)?.first_chunk()?);
        let entry = rest.split_off(..usize::from(length))?;
        entries.push((entry.get(NAME_OFFSET..)?, entry));
    }
    let positions: Vec<_> = entries.iter().map(|(_name, entry)| &entry[8..16]).collect();
    entries.sort_unstable();
    let mut sorted = Vec::with_capacity(length);
    for ((_name, entry), position) in entries.iter().zip(positions) {
        sorted.extend([&entry[..8], position, &entry[16..]].concat());
    }
    thread.write(address, &sorted)
}

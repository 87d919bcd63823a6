//! Finds the machine code that has to change in a Go executable, and changes it.

use super::table::FunctionTable;
use crate::tracer::thread::Thread;
use std::ops::Range;

/// The new start of `runtime.rand`.
const CONSTANT: [&[u8]; 2] = [
    b"\x48\xb8\x15\x7c\x4a\x7f\xb9\x79\x37\x9e", // mov rax, 0x9e3779b97f4a7c15
    b"\xc3",                                     // ret
];

/// Code that draws from the stream of this size follows it twice. Threads start at any time, so the
/// seeds of their cheap generators must not shift other callers' numbers.
const FRESH_SIZE: u8 = 9;
const THREAD_SEED_SIZE: u8 = 11;

fn draw(size: u8) -> Vec<u8> {
    let code: [&[u8]; 7] = [
        b"\x48\x8d\x7c\x24\xf0", // lea rdi, [rsp - 16]
        &[0xbe, size, 0, 0, 0],  // mov esi, size
        b"\x31\xd2",             // xor edx, edx
        b"\xb8\x3e\x01\x00\x00", // mov eax, SYS_getrandom
        b"\x0f\x05",             // syscall
        b"\x48\x8b\x07",         // mov rax, [rdi]
        b"\xc3",                 // ret
    ];
    code.concat()
}

/// The sources of the standard library that need fresh numbers.
const FRESH_FILES: [&str; 6] = [
    "math/rand/rand.go",
    "math/rand/v2/rand.go",
    "hash/maphash/maphash.go",
    "hash/maphash/maphash_runtime.go",
    "net/dnsclient.go",
    "os/tempfile.go",
];

/// How the names of the runtime's functions begin that libraries call for fresh numbers.
const FRESH_FUNCTIONS: [&str; 3] = ["runtime.fastrand", "runtime.legacy_fastrand", "runtime.randn"];

const CALL: u8 = 0xe8;
const CALL_BYTES: usize = 5;
const NOP: u8 = 0x90;

pub(super) struct Edits {
    /// The distance from the entry point to the first function, modulo 2^64.
    start: u64,
    /// The new bytes at each offset from there.
    changes: Vec<(usize, Vec<u8>)>,
}

impl Edits {
    /// Finds the edits in the section `.text`, which begins `distance` after the entry point.
    pub(super) fn find(table: &FunctionTable<'_>, text: &[u8], distance: u64) -> Option<Self> {
        let start = first_function(table, text)?;
        let code = &text[start..];
        let random = code_of(table, "runtime.rand")?;
        let parts = [CONSTANT.concat(), draw(FRESH_SIZE), draw(THREAD_SEED_SIZE)];
        let fresh_at = random.start + parts[0].len();
        let replaced = parts.concat();
        code.get(random.clone()).filter(|it| it.len() >= replaced.len())?;
        let mut changes = vec![(random.start, replaced)];
        // A program that never reads the clock lacks this function.
        if let Some(now) = code_of(table, "time.Now") {
            changes.push((now.start + monotonic_shift(code.get(now)?)?, vec![1]));
        }
        let calls = (0..table.functions.last()?.code.end)
            .filter(|at| call_target(code, *at) == Some(random.start));
        for at in calls {
            let target = match table.function_at(at)?.name {
                b"runtime.mrandinit" => fresh_at + parts[1].len(),
                name if needs_fresh(name, table.file_at(at)?, &code[at + CALL_BYTES..]) => fresh_at,
                _ => continue,
            };
            let distance =
                i32::try_from(target.wrapping_sub(at + CALL_BYTES).cast_signed()).ok()?;
            changes.push((at + 1, distance.to_le_bytes().into()));
        }
        Some(Self { start: distance.wrapping_add(start as u64), changes })
    }

    pub(super) fn apply(&self, thread: Thread, entry: u64) -> Option<()> {
        self.changes.iter().try_for_each(|(offset, bytes)| {
            let address = entry.wrapping_add(self.start).wrapping_add(*offset as u64);
            let mut words = thread.read(address, bytes.len().next_multiple_of(8))?;
            words[..bytes.len()].copy_from_slice(bytes);
            thread.patch(address, &words)
        })
    }
}

/// Returns a function's code. A wrapper for callers in assembly has the same name, and comes later.
fn code_of(table: &FunctionTable<'_>, name: &str) -> Option<Range<usize>> {
    table.functions.iter().find(|it| it.name == name.as_bytes()).map(|it| it.code.clone())
}

/// Returns where Go's code begins, because C's may come first. Not every table says so, but
/// `runtime.goexit` is always a call of `runtime.goexit1` between two `nop`s.
fn first_function(table: &FunctionTable<'_>, text: &[u8]) -> Option<usize> {
    let exit = code_of(table, "runtime.goexit")?.start;
    let is_exit1 = |at| {
        table.function_at(at).is_some_and(|it| it.code.start == at && it.name == b"runtime.goexit1")
    };
    (0..=text.len().checked_sub(table.functions.last()?.code.end)?).find(|start| {
        let code = &text[*start..];
        matches!(code.get(exit..), Some([NOP, CALL, _, _, _, _, NOP, ..]))
            && call_target(code, exit + 1).is_some_and(is_exit1)
    })
}

fn call_target(code: &[u8], at: usize) -> Option<usize> {
    let [CALL, distance @ ..] = *code.get(at..)?.first_chunk::<CALL_BYTES>()? else { return None };
    (at + CALL_BYTES).checked_add_signed(i32::from_le_bytes(distance) as isize)
}

/// Finds the 33 of `shr REGISTER, 33`. `time.Now` omits the monotonic reading if the seconds have
/// more bits than that, so with a 1 it always does.
fn monotonic_shift(now: &[u8]) -> Option<usize> {
    let mut shifts = now
        .windows(4)
        .enumerate()
        .filter(|it| matches!(it.1, [0x48 | 0x49, 0xc1, 0xe8..=0xef, 33]));
    let (position, _bytes) = shifts.next()?;
    if shifts.next().is_some() { None } else { Some(position + 3) }
}

/// Judges a call of `runtime.rand` by its function, its source file and the code after it.
fn needs_fresh(function: &[u8], file: &[u8], after: &[u8]) -> bool {
    let is_file = |it: &&str| matches!(file.strip_suffix(it.as_bytes()), Some([] | [.., b'/']));
    let is_in = |names: &[&str]| names.iter().any(|it| function.starts_with(it.as_bytes()));
    // Any function may seed a map on its stack: `mov [rsp + N], rax` or `mov [REGISTER + 8], rax`.
    let stores = |it: &[u8]| {
        matches!(it, [0x48, 0x89, 0x44 | 0x84, 0x24] | [0x48 | 0x49, 0x89, 0x40..=0x47, 8])
    };
    let may_be_map = is_in(&["runtime.", "internal/"]) || after.windows(4).take(12).any(stores);
    FRESH_FILES.iter().any(is_file) || is_in(&FRESH_FUNCTIONS) || !may_be_map
}

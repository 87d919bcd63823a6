//! Makes a new process image map the clock file, and take it for its vDSO.

use super::Thread;
use crate::program::clock_file::{DESCRIPTOR, ROW_BYTES, ROWS, ROWS_AT};
use nix::sys::ptrace;

const FILE_BYTES: u64 = ROWS_AT + ROWS * ROW_BYTES;

/// The image runs this first. The registers hold the arguments of `mmap`; r12 is the entry point,
/// r13 the hidden entry of the auxiliary vector, and r14 the offset of the rows. If a call fails,
/// that entry stays hidden, and the tracer answers every read of the clock.
const STUB: [&[u8]; 19] = [
    b"\xb8\x09\0\0\0",           // mov eax, SYS_mmap
    b"\x0f\x05",                 // syscall
    b"\x48\x85\xc0",             // test rax, rax
    b"\x78\x27",                 // js done
    b"\x49\x89\xc0",             // mov r8, rax
    b"\x4a\x8d\x3c\x30",         // lea rdi, [rax + r14]
    b"\x4c\x29\xf6",             // sub rsi, r14
    b"\xba\x03\0\0\0",           // mov edx, PROT_READ | PROT_WRITE
    b"\xb8\x0a\0\0\0",           // mov eax, SYS_mprotect
    b"\x0f\x05",                 // syscall
    b"\x48\x85\xc0",             // test rax, rax
    b"\x78\x0c",                 // js done
    b"\x49\xc7\x45\0\x21\0\0\0", // mov qword [r13], AT_SYSINFO_EHDR
    b"\x4d\x89\x45\x08",         // mov [r13 + 8], r8
    b"\x31\xd2",                 // done: xor edx, edx
    b"\x31\xc0",                 // xor eax, eax
    b"\x31\xff",                 // xor edi, edi
    b"\x31\xf6",                 // xor esi, esi
    b"\x41\xff\xe4",             // jmp r12
];

/// Prepares a thread that has stopped after `exec`. The entry at `entry` of its auxiliary vector
/// named the kernel's vDSO, which is at `kernel`.
pub(super) fn replace(thread: Thread, entry: u64, kernel: u64) -> Option<()> {
    // Its section headers are executable memory that no loader reads. The stub fits into one.
    let [sections_at @ 1..=u64::MAX] = thread.read_words(kernel.checked_add(40)?)? else {
        return None;
    };
    let (address, mut stub) = (kernel.checked_add(sections_at)?, STUB.concat());
    stub.resize(stub.len().next_multiple_of(8), 0);
    thread.patch(address, &stub)?;
    let mut registers = ptrace::getregs(thread.0).ok()?;
    (registers.r12, registers.r13, registers.r14) = (registers.rip, entry, ROWS_AT);
    (registers.rdi, registers.rsi) = (0, FILE_BYTES);
    (registers.rdx, registers.r10) =
        ((libc::PROT_READ | libc::PROT_EXEC) as u64, libc::MAP_SHARED as u64);
    (registers.r8, registers.r9, registers.rip) = (DESCRIPTOR as u64, 0, address);
    ptrace::setregs(thread.0, registers).ok()
}

//! Makes a new process image map the clock file, and take it for its vDSO.

use super::thread::Thread;
use crate::clock_file::{DESCRIPTOR, ROW_BYTES, ROWS, ROWS_AT};
use nix::sys::ptrace;
use object::{
    Endianness, Object as _, ObjectSegment as _, ObjectSymbol as _, read::elf::ElfFile64,
};

/// The file, and the private page after it.
const MAPPED_BYTES: u64 = ROWS_AT + ROWS * ROW_BYTES + 4_096;

/// The image runs this first. The registers hold the arguments of `mmap`; r12 is the entry point,
/// r13 the hidden entry of the auxiliary vector, r14 the offset of the rows, and r15 the kernel's
/// `clock_gettime`. If a call fails, that entry stays hidden, and the tracer answers every read.
const STUB: [&[u8]; 27] = [
    b"\xb8\x09\0\0\0",                 // mov eax, SYS_mmap
    b"\x0f\x05",                       // syscall
    b"\x48\x85\xc0",                   // test rax, rax
    b"\x78\x49",                       // js done
    b"\x49\x89\xc0",                   // mov r8, rax
    b"\x4a\x8d\x3c\x30",               // lea rdi, [rax + r14]
    b"\x4c\x29\xf6",                   // sub rsi, r14
    b"\xba\x03\0\0\0",                 // mov edx, PROT_READ | PROT_WRITE
    b"\xb8\x0a\0\0\0",                 // mov eax, SYS_mprotect
    b"\x0f\x05",                       // syscall
    b"\x48\x85\xc0",                   // test rax, rax
    b"\x78\x2e",                       // js done
    b"\x48\x8d\xbc\x37\0\xf0\xff\xff", // lea rdi, [rdi + rsi - 4096]
    b"\xbe\0\x10\0\0",                 // mov esi, 4096
    b"\x41\xba\x32\0\0\0",             // mov r10d, MAP_PRIVATE | MAP_FIXED | MAP_ANONYMOUS
    b"\xb8\x09\0\0\0",                 // mov eax, SYS_mmap
    b"\x0f\x05",                       // syscall
    b"\x48\x85\xc0",                   // test rax, rax
    b"\x78\x0f",                       // js done
    b"\x4c\x89\x38",                   // mov [rax], r15
    b"\x49\xc7\x45\0\x21\0\0\0",       // mov qword [r13], AT_SYSINFO_EHDR
    b"\x4d\x89\x45\x08",               // mov [r13 + 8], r8
    b"\x31\xd2",                       // done: xor edx, edx
    b"\x31\xc0",                       // xor eax, eax
    b"\x31\xff",                       // xor edi, edi
    b"\x31\xf6",                       // xor esi, esi
    b"\x41\xff\xe4",                   // jmp r12
];

/// Prepares a thread that has stopped after `exec`. The entry at `entry` of its auxiliary vector
/// named the kernel's vDSO, which is at `kernel`.
pub(super) fn replace(thread: Thread, entry: u64, kernel: u64) -> Option<()> {
    // Its section headers come last. They are executable memory that no loader reads.
    let [sections_at, _, sizes] = thread.read_words(kernel.checked_add(40)?)?;
    let sections_bytes = 64 * (sizes >> 32 & 0xff);
    let mut stub = STUB.concat();
    if stub.len() as u64 > sections_bytes {
        return None;
    }
    let length = u16::try_from(sections_at.checked_add(sections_bytes)?).ok()?;
    let real_clock =
        clock_offset(&thread.read(kernel, length.into())?).and_then(|it| kernel.checked_add(it));
    let address = kernel + sections_at;
    stub.resize(stub.len().next_multiple_of(8), 0);
    thread.patch(address, &stub)?;
    let mut registers = ptrace::getregs(thread.0).ok()?;
    registers.r12 = registers.rip;
    registers.r13 = entry;
    registers.r14 = ROWS_AT;
    registers.rdi = 0;
    registers.rsi = MAPPED_BYTES;
    registers.r15 = real_clock.unwrap_or(0);
    registers.rdx = (libc::PROT_READ | libc::PROT_EXEC) as u64;
    registers.r10 = libc::MAP_SHARED as u64;
    registers.r8 = DESCRIPTOR as u64;
    registers.r9 = 0;
    registers.rip = address;
    ptrace::setregs(thread.0, registers).ok()
}

fn clock_offset(image: &[u8]) -> Option<u64> {
    let image = ElfFile64::<Endianness>::parse(image).ok()?;
    let symbol = image.dynamic_symbols().find(|it| it.name() == Ok("__vdso_clock_gettime"))?;
    symbol.address().checked_sub(image.segments().next()?.address())
}

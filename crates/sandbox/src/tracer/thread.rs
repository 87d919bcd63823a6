//! Reads and writes the memory of a stopped thread. The program chooses every address.

use crate::process_status::ProcessStatus;
use nix::{
    sys::{
        ptrace,
        uio::{RemoteIoVec, process_vm_readv, process_vm_writev},
    },
    unistd::Pid,
};
use std::{
    ffi::OsString,
    io::{IoSlice, IoSliceMut},
    os::unix::ffi::OsStringExt as _,
    path::PathBuf,
};

/// Paths are read in aligned pieces of this size, so that no read crosses into a missing page.
const PIECE_BYTES: u64 = 256;

/// The length of the instruction `syscall`.
const INSTRUCTION_BYTES: u64 = 2;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Thread(pub(super) Pid);

impl Thread {
    /// Returns the path of one of the thread's entries in `/proc`.
    pub(super) fn entry(self, name: impl std::fmt::Display) -> PathBuf {
        format!("/proc/{}/{name}", self.0).into()
    }

    /// Returns the entry of the descriptor in a call's argument, whose upper half has no meaning.
    pub(super) fn descriptor(self, argument: u64) -> PathBuf {
        self.entry(format_args!("fd/{}", argument as i32))
    }

    pub(super) fn status(self) -> ProcessStatus {
        ProcessStatus::at(self.entry("status"))
    }

    /// Returns the number after `label` in the information on a descriptor.
    pub(super) fn number_of_descriptor(self, descriptor: i32, label: &str) -> Option<i32> {
        ProcessStatus::at(self.entry(format_args!("fdinfo/{descriptor}"))).numbers(label).pop()
    }

    /// Returns the thread's id in its own PID namespace.
    pub(super) fn seen_id(self) -> Option<u64> {
        self.status().numbers("NSpid:").pop()?.try_into().ok()
    }

    /// Returns the first thread of this one's process.
    pub(super) fn process(self) -> Option<Self> {
        self.status().numbers("Tgid:").pop().map(|id| Self(Pid::from_raw(id)))
    }

    pub(super) fn read(self, address: u64, len: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; len];
        let remote = RemoteIoVec { base: address as usize, len };
        let read = process_vm_readv(self.0, &mut [IoSliceMut::new(&mut bytes)], &[remote]);
        (read == Ok(len)).then_some(bytes)
    }

    pub(super) fn write(self, address: u64, bytes: &[u8]) -> Option<()> {
        let remote = RemoteIoVec { base: address as usize, len: bytes.len() };
        let written = process_vm_writev(self.0, &[IoSlice::new(bytes)], &[remote]);
        (written == Ok(bytes.len())).then_some(())
    }

    /// Changes whole words of an argument, which may be in a read-only page.
    pub(super) fn patch(self, address: u64, bytes: &[u8]) -> Option<()> {
        (address..).step_by(8).zip(bytes.chunks_exact(8)).try_for_each(|(address, word)| {
            let address = std::ptr::without_provenance_mut(address as usize);
            ptrace::write(self.0, address, i64::from_ne_bytes(word.try_into().ok()?)).ok()
        })
    }

    /// Sets the registers that hold a call's first three arguments.
    pub(super) fn set_arguments(self, [rdi, rsi, rdx]: [u64; 3]) -> Option<()> {
        let registers = ptrace::getregs(self.0).ok()?;
        ptrace::setregs(self.0, libc::user_regs_struct { rdi, rsi, rdx, ..registers }).ok()
    }

    /// Sets the registers that hold a call's number and its arguments.
    pub(super) fn set_call(self, number: libc::c_long, arguments: [u64; 6]) -> Option<()> {
        let mut registers = ptrace::getregs(self.0).ok()?;
        Self::put_call(&mut registers, number, arguments);
        ptrace::setregs(self.0, registers).ok()
    }

    pub(super) fn put_call(all: &mut libc::user_regs_struct, number: libc::c_long, new: [u64; 6]) {
        all.orig_rax = number.cast_unsigned();
        [all.rdi, all.rsi, all.rdx, all.r10, all.r8, all.r9] = new;
    }

    /// Moves the thread back to the instruction that made the call with these registers.
    pub(super) fn repeat_call(self, registers: &libc::user_regs_struct) -> Option<()> {
        let before_call = libc::user_regs_struct {
            rip: registers.rip.wrapping_sub(INSTRUCTION_BYTES),
            rax: registers.orig_rax,
            // The thread is in no call now, so a signal must not restart one.
            orig_rax: u64::MAX,
            ..*registers
        };
        ptrace::setregs(self.0, before_call).ok()
    }

    /// Returns the address of bytes that a replaced call may use, and what to put back there.
    pub(super) fn borrow(self, stack: u64, length: usize) -> Option<(u64, Vec<u8>)> {
        // No other thread uses the bytes below the stack pointer, but their page may not exist yet.
        let places = [stack.wrapping_sub(length as u64), stack];
        places.into_iter().find_map(|at| Some((at, self.read(at, length)?)))
    }

    /// Borrows one word.
    pub(super) fn borrow_word(self, stack: u64) -> Option<(u64, [u64; 1])> {
        let (at, bytes) = self.borrow(stack, 8)?;
        Some((at, [u64::from_ne_bytes(bytes.try_into().ok()?)]))
    }

    /// Sets what a call returns, at its end.
    pub(super) fn set_result(self, rax: u64) -> Option<()> {
        ptrace::setregs(self.0, libc::user_regs_struct { rax, ..ptrace::getregs(self.0).ok()? })
            .ok()
    }

    pub(super) fn read_words<const N: usize>(self, address: u64) -> Option<[u64; N]> {
        let bytes = self.read(address, 8 * N)?;
        let mut words = [0; N];
        for (word, bytes) in words.iter_mut().zip(bytes.chunks_exact(8)) {
            *word = u64::from_ne_bytes(bytes.try_into().ok()?);
        }
        Some(words)
    }

    pub(super) fn write_words<const N: usize>(self, address: u64, words: [u64; N]) -> Option<()> {
        self.write(address, words.map(u64::to_ne_bytes).as_flattened())
    }

    pub(super) fn read_path(self, address: u64) -> Option<PathBuf> {
        let mut path = Vec::new();
        while path.len() < libc::PATH_MAX as usize {
            let at = address.checked_add(path.len() as u64)?;
            path.append(&mut self.read(at, (PIECE_BYTES - at % PIECE_BYTES) as usize)?);
            if let Ok(text) = std::ffi::CStr::from_bytes_until_nul(&path) {
                return Some(OsString::from_vec(text.to_bytes().to_vec()).into());
            }
        }
        None
    }
}

//! Notices a connection that only the seal prevents. A start that fails afterwards proves nothing.

use super::address::Address;
use crate::tracer::thread::Thread;
use std::{
    ffi::OsStr,
    os::unix::{ffi::OsStrExt as _, fs::FileTypeExt as _},
    path::Path,
};

const NAME_SERVER_PORT: u16 = 53;

/// The size of a `sockaddr_un`.
const ADDRESS_BYTES_MAX: u64 = 110;

/// The C library tries these sockets in most programs, and does without them.
const OPTIONAL: [&str; 4] = ["/dev/log", "/var/run/nscd", "/var/lib/sss", "/run/systemd"];

/// Whether the address of a `connect` is that of a name server, or of one of the machine's sockets.
/// In a network of its own, the live instance has the same name server.
pub(super) fn is_sealed_out(thread: Thread, at: u64, length: u64, has_names: bool) -> bool {
    if let Some(address) = Address::read(thread, at) {
        return !has_names && address.value.port() == NAME_SERVER_PORT;
    }
    let bytes = thread.read(at, length.min(ADDRESS_BYTES_MAX) as usize).unwrap_or_default();
    let name = bytes.get(2..).unwrap_or_default().split(|byte| *byte == 0).next();
    let path = Path::new(OsStr::from_bytes(name.unwrap_or_default()));
    // The tracer sees the machine's files.
    path.is_absolute()
        && !OPTIONAL.iter().any(|optional| path.starts_with(optional))
        && path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
}

//! Checks that a counter's peer is its own replica.
//!
//! The kernel reports the peer's user. That is not enough, because the service's program runs as
//! the replica's user. So the peer also sends a descriptor of `counter.lock` with its first bytes.
//! No sandbox lets a program open that file, on any kernel. Earlier releases ignore the descriptor.

use rustix::{
    fs::{OFlags, fcntl_getfl},
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, recvmsg, sendmsg, sockopt::socket_peercred,
    },
};
use std::{
    fs::File,
    io::{self, IoSlice, IoSliceMut, Write as _},
    mem::MaybeUninit,
    os::{
        fd::AsFd as _,
        unix::{fs::MetadataExt as _, net::UnixStream},
    },
};

/// Sends the first bytes of a connection together with the open file.
pub(super) fn introduce(mut stream: &UnixStream, lock: &File, bytes: &[u8]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (files, mut control) = ([lock.as_fd()], SendAncillaryBuffer::new(&mut space));
    control.push(SendAncillaryMessage::ScmRights(&files));
    let sent = sendmsg(stream, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?;
    stream.write_all(bytes.get(sent..).unwrap_or_default())
}

/// Whether the peer runs as this user, or as root.
pub(super) fn is_user(stream: &UnixStream, user: u32) -> bool {
    socket_peercred(stream).is_ok_and(|peer| peer.uid.is_root() || peer.uid.as_raw() == user)
}

/// Checks that the peer's first bytes carry a descriptor of `lock`. The bytes stay unread.
pub(super) fn has_opened(stream: &UnixStream, lock: &File) -> io::Result<bool> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut byte, mut control) = ([0], RecvAncillaryBuffer::new(&mut space));
    let flags = RecvFlags::PEEK | RecvFlags::CMSG_CLOEXEC;
    recvmsg(stream, &mut [IoSliceMut::new(&mut byte)], &mut control, flags)?;
    let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() else {
        return Ok(false);
    };
    let Some(sent) = files.next().map(File::from) else { return Ok(false) };
    // Landlock lets anybody open a file for neither reading nor writing.
    let flags = fcntl_getfl(&sent)?;
    let has_access = !flags.contains(OFlags::PATH) && flags.bits() & 3 != 3;
    let (sent, lock) = (sent.metadata()?, lock.metadata()?);
    Ok(has_access && (sent.dev(), sent.ino()) == (lock.dev(), lock.ino()))
}

//! The messages between a holder and its replica. Each is one packet of JSON, with descriptors.

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    io::{self, ErrorKind, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd},
};

/// The most descriptors in one message.
pub(super) const DESCRIPTORS_MAX: usize = 64;
const SPACE_BYTES: usize = rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX));

const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// The holder's first message: the namespaces by position, or why the machine refuses them. It
/// brings each one's source of listeners, and then descriptors that only have to stay open.
pub(super) type Report = Result<Vec<NamespaceReport>, String>;

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct NamespaceReport {
    /// The holder's descriptor for it.
    pub(super) descriptor: RawFd,
    pub(super) source_descriptors: usize,
}

/// Asks for TCP sockets. The holder returns it with those.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum Family {
    Ipv4,
    Ipv6,
}

/// Neither end ever waits.
pub(super) fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

pub(super) fn send(
    channel: impl AsFd,
    message: &impl Serialize,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); SPACE_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(ErrorKind::InvalidInput.into());
    }
    let bytes = serde_json::to_vec(message)?;
    Ok(sendmsg(channel, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL).map(drop)?)
}

/// No child inherits the descriptors, each of which is a way into the network.
pub(super) fn receive<T: DeserializeOwned>(channel: impl AsFd) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); SPACE_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut bytes = [0; MESSAGE_BYTES_MAX];
    let flags = RecvFlags::CMSG_CLOEXEC;
    let length = recvmsg(channel, &mut [IoSliceMut::new(&mut bytes)], &mut control, flags)?.bytes;
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    if length == 0 {
        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the network's holder has ended"));
    }
    Ok((serde_json::from_slice(&bytes[..length])?, descriptors))
}

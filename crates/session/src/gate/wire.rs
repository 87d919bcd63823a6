//! Messages of PostgreSQL's protocol, version 3: how they are framed, read and made.
//!
//! Strings are taken as UTF-8 or not at all: a text that was changed on the way would be voted on
//! as something that no program asked for.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The longest message that is read, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The longest message before a replica has shown who it is.
const START_BYTES_MAX: usize = 10_000;

/// A message with its tag and length, as it goes over the wire.
#[derive(Clone, Debug)]
pub(crate) struct Frame(Bytes);

impl Frame {
    /// What kind of message it is.
    pub(crate) fn tag(&self) -> u8 {
        self.0.first().copied().unwrap_or(0)
    }

    /// What follows tag and length.
    pub(crate) fn body(&self) -> Bytes {
        self.0.slice(self.0.len().min(5)..)
    }

    /// All of it.
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.0
    }
}

/// Reads messages from a socket.
#[derive(Debug)]
pub(crate) struct Frames<R> {
    socket: R,
    buffer: BytesMut,
    bytes_max: usize,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    /// Messages of a peer that is not known yet.
    pub(crate) fn new(socket: R) -> Self {
        Self { socket, buffer: BytesMut::with_capacity(8 << 10), bytes_max: START_BYTES_MAX }
    }

    /// The peer showed who it is: it may send long messages.
    pub(crate) fn trust(&mut self) {
        self.bytes_max = MESSAGE_BYTES_MAX;
    }

    /// The first message of a connection, which has no tag.
    pub(crate) async fn first(&mut self) -> io::Result<Option<Bytes>> {
        self.message(0).await.map(|it| it.map(|bytes| bytes.slice(4..)))
    }

    /// The next message; `None` at the end.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        self.message(1).await.map(|it| it.map(Frame))
    }

    async fn message(&mut self, tag: usize) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(length) = whole(&self.buffer, tag, self.bytes_max)? {
                return Ok(Some(self.buffer.split_to(length).freeze()));
            }
            self.buffer.reserve(8 << 10);
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                let is_end = self.buffer.is_empty();
                return if is_end { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            }
        }
    }
}

/// The length of the first message, where all of it is there.
fn whole(buffer: &[u8], tag: usize, bytes_max: usize) -> io::Result<Option<usize>> {
    let Some(length) = buffer.get(tag..tag + 4) else { return Ok(None) };
    let length = length.iter().fold(0, |sum, &byte| sum << 8 | usize::from(byte));
    if !(4..=bytes_max).contains(&length) {
        let reason = format!("a message of {length} bytes; at most {bytes_max} are read");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok((buffer.len() >= tag + length).then_some(tag + length))
}

/// A message does not hold what its kind has to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Malformed;

impl From<Malformed> for io::Error {
    fn from(_: Malformed) -> Self {
        Self::other("it does not speak PostgreSQL's protocol")
    }
}

/// Reads the parts of a message.
#[derive(Debug)]
pub(crate) struct Parts(pub(crate) Bytes);

impl Parts {
    /// One byte.
    pub(crate) fn byte(&mut self) -> Result<u8, Malformed> {
        self.0.try_get_u8().map_err(|_| Malformed)
    }

    /// A number of two bytes.
    pub(crate) fn short(&mut self) -> Result<u16, Malformed> {
        self.0.try_get_u16().map_err(|_| Malformed)
    }

    /// A number of four bytes.
    pub(crate) fn long(&mut self) -> Result<i32, Malformed> {
        self.0.try_get_i32().map_err(|_| Malformed)
    }

    /// A format: 0 is text, 1 is binary. Another would fail the operation of all replicas.
    pub(crate) fn format(&mut self) -> Result<i16, Malformed> {
        Some(self.short()?.cast_signed()).filter(|it| matches!(it, 0 | 1)).ok_or(Malformed)
    }

    /// So many bytes.
    pub(crate) fn bytes(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if self.0.len() < length { Err(Malformed) } else { Ok(self.0.split_to(length)) }
    }

    /// Bytes whose length stands before them; `None` is NULL.
    pub(crate) fn value(&mut self) -> Result<Option<Bytes>, Malformed> {
        usize::try_from(self.long()?).ok().map(|length| self.bytes(length)).transpose()
    }

    /// A text that ends with a zero.
    pub(crate) fn text(&mut self) -> Result<String, Malformed> {
        let length = self.0.iter().position(|&byte| byte == 0).ok_or(Malformed)?;
        let text = self.0.split_to(length);
        self.0.advance(1);
        String::from_utf8(text.into()).map_err(|_| Malformed)
    }

    /// A list whose length stands before it.
    pub(crate) fn list<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let length = self.short()?;
        (0..length).map(|_| read(self)).collect()
    }
}

/// What a replica asks for.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Asked {
    /// Statements in one text.
    Query(String),
    /// A statement to keep under a name.
    Parse { name: String, sql: String, types: Vec<u32> },
    /// Values for a statement, to keep under a name.
    Bind { portal: String, statement: String, values: Vec<Value>, formats: Vec<i16> },
    /// What a statement (`S`) or a portal (`P`) takes and gives.
    Describe { kind: u8, name: String },
    /// Rows of a portal, so many at most; 0 for all.
    Execute { portal: String, rows: usize },
    /// A statement or a portal is not used any more.
    Close { kind: u8, name: String },
    /// Send what is ready.
    Flush,
    /// The end of a group.
    Sync,
    /// The end of the connection.
    Terminate,
    /// Data of a COPY that was refused, or a call by number: passed over, or refused.
    Other(u8),
}

/// A value that a statement is given.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Value {
    /// 0 is text, 1 is binary.
    pub(crate) format: i16,
    /// `None` is NULL.
    pub(crate) bytes: Option<Bytes>,
}

impl Asked {
    /// Reads a message.
    pub(crate) fn read(frame: &Frame) -> Result<Self, Malformed> {
        let mut parts = Parts(frame.body());
        Ok(match frame.tag() {
            b'Q' => Self::Query(parts.text()?),
            b'P' => Self::Parse {
                name: parts.text()?,
                sql: parts.text()?,
                types: parts.list(|it| Ok(it.long()?.cast_unsigned()))?,
            },
            b'B' => bind(&mut parts)?,
            b'D' => Self::Describe { kind: parts.byte()?, name: parts.text()? },
            b'E' => Self::Execute {
                portal: parts.text()?,
                rows: usize::try_from(parts.long()?).unwrap_or(0),
            },
            b'C' => Self::Close { kind: parts.byte()?, name: parts.text()? },
            b'H' => Self::Flush,
            b'S' => Self::Sync,
            b'X' => Self::Terminate,
            other => Self::Other(other),
        })
    }
}

fn bind(parts: &mut Parts) -> Result<Asked, Malformed> {
    let (portal, statement) = (parts.text()?, parts.text()?);
    let formats = parts.list(Parts::format)?;
    let values = parts.list(Parts::value)?;
    let format = |at: usize| match formats.as_slice() {
        [] => Ok(0),
        [one] => Ok(*one),
        each => each.get(at).copied().ok_or(Malformed),
    };
    let values = values.into_iter().enumerate();
    let values = values.map(|(at, bytes)| Ok(Value { format: format(at)?, bytes }));
    Ok(Asked::Bind {
        portal,
        statement,
        values: values.collect::<Result<_, Malformed>>()?,
        formats: parts.list(Parts::format)?,
    })
}

/// Adds a message to what is sent.
pub(crate) fn put(out: &mut BytesMut, tag: u8, body: impl FnOnce(&mut BytesMut)) {
    out.put_u8(tag);
    let at = out.len();
    out.put_u32(0);
    body(out);
    let length = u32::try_from(out.len() - at).unwrap_or(u32::MAX);
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

/// Adds a text and the zero that ends it.
pub(crate) fn put_text(out: &mut BytesMut, text: &str) {
    // A zero within would end it early.
    out.extend(text.bytes().filter(|&byte| byte != 0));
    out.put_u8(0);
}

/// Adds the message that ends a group.
pub(crate) fn put_ready(out: &mut BytesMut, status: u8) {
    put(out, b'Z', |out| out.put_u8(status));
}

/// Adds the message that ends a statement.
pub(crate) fn put_complete(out: &mut BytesMut, tag: &str) {
    put(out, b'C', |out| put_text(out, tag));
}

/// The rows in some of these messages.
pub(crate) fn rows(messages: &Bytes, from: usize, rows_max: usize) -> (Bytes, usize) {
    let mut at = from;
    for _ in 0..rows_max {
        let Some(length) = messages.get(at + 1..at + 5) else { break };
        at += 1 + length.iter().fold(0, |sum, &byte| sum << 8 | usize::from(byte));
    }
    let at = at.min(messages.len());
    (messages.slice(from.min(at)..at), at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn frame(tag: u8, body: &[u8]) -> Frame {
        let mut out = BytesMut::new();
        put(&mut out, tag, |out| out.extend_from_slice(body));
        Frame(out.freeze())
    }

    #[test]
    fn a_bind_message_is_read_with_one_format_for_all_values() {
        let body = b"p\0s\0\0\x01\0\x01\0\x02\0\0\0\x02ab\xff\xff\xff\xff\0\0";
        let value = |bytes| Value { format: 1, bytes };
        let expected = Asked::Bind {
            portal: "p".to_owned(),
            statement: "s".to_owned(),
            values: vec![value(Some(Bytes::from_static(b"ab"))), value(None)],
            formats: Vec::new(),
        };
        assert_eq!(Asked::read(&frame(b'B', body)), Ok(expected));
    }

    #[test]
    fn rows_are_cut_between_messages() {
        let mut out = BytesMut::new();
        for text in ["a", "bc", ""] {
            put(&mut out, b'D', |out| out.extend_from_slice(text.as_bytes()));
        }
        let all = out.freeze();
        let (first, at) = rows(&all, 0, 2);
        assert_eq!((first.len(), at), (13, 13));
        assert_eq!(rows(&all, at, 9), (all.slice(13..), all.len()));
        assert!(rows(&all, all.len(), 1).0.is_empty());
    }

    proptest! {
        #![proptest_config(crate::seeded(500))]

        #[test]
        fn whatever_comes_is_read_or_refused(tag in any::<u8>(), body in vec(any::<u8>(), 0..80)) {
            let _ = Asked::read(&frame(tag, &body));
            let _ = whole(&body, usize::from(tag & 1), 50);
            let _ = rows(&body.into(), usize::from(tag), 3);
        }
    }
}

//! Frames, parses and writes the messages of PostgreSQL's protocol, version 3.
//!
//! Strings must be valid UTF-8. After a lossy conversion, instances would vote on a text that no
//! program sent.

use crate::tls::Socket;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadHalf, WriteHalf};

/// The size limit for a message.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The size limit for a result that is kept for the instances.
pub(crate) const RESULT_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// The tag of the message with an instance's signature, which PostgreSQL does not have.
pub(crate) const SIGNATURE: u8 = b'~';

/// The tag with which a relay names the request, and the setting that announces support for it.
pub(crate) const REQUEST: u8 = b'^';
pub(crate) const NAMING: &str = "quorate.naming";

/// The setting with which the gate names a request whose `Idempotency-Key` has had an effect.
pub(crate) const REFUSED_RETRY: &str = "quorate.refused_retry";

/// The size limit for a message before an instance has authenticated.
const STARTUP_BYTES_MAX: usize = 10_000;

/// A message with its tag and length, as it goes over the wire.
#[derive(Clone, Debug)]
pub(crate) struct Frame(Bytes);

impl Frame {
    pub(crate) fn tag(&self) -> u8 {
        self.0.first().copied().unwrap_or(0)
    }

    /// Returns the bytes after the tag and the length.
    pub(crate) fn body(&self) -> Bytes {
        self.0.slice(self.0.len().min(5)..)
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.0
    }
}

/// The two directions of a connection.
pub(crate) type Reader = FrameReader<ReadHalf<Box<dyn Socket>>>;
pub(crate) type Writer = WriteHalf<Box<dyn Socket>>;

pub(crate) fn split(socket: Box<dyn Socket>) -> (Reader, Writer) {
    let (read, write) = tokio::io::split(socket);
    (FrameReader::new(read), write)
}

/// Reads messages from a socket.
#[derive(Debug)]
pub(crate) struct FrameReader<R> {
    socket: R,
    buffer: BytesMut,
    /// The size limit for a message.
    pub(crate) bytes_max: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader with the size limit for an unauthenticated peer.
    pub(crate) fn new(socket: R) -> Self {
        Self { socket, buffer: BytesMut::with_capacity(8 << 10), bytes_max: STARTUP_BYTES_MAX }
    }

    /// Returns the socket, unless unread bytes are buffered: TLS must not start after those.
    pub(crate) fn into_socket(self) -> Option<R> {
        self.buffer.is_empty().then_some(self.socket)
    }

    /// Reads ahead, so that the peer is not blocked on writing.
    pub(crate) async fn fill(&mut self) -> io::Result<()> {
        if self.buffer.len() > RESULT_BYTES_MAX {
            return Err(io::Error::other("the result is too long"));
        }
        self.buffer.reserve(8 << 10);
        match self.socket.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Drops the next message, however long it is, and returns its tag.
    pub(crate) async fn skip(&mut self) -> io::Result<u8> {
        while self.buffer.len() < 5 {
            self.fill().await?;
        }
        let tag = self.buffer.get_u8();
        let mut rest = (self.buffer.get_u32() as usize).saturating_sub(4);
        while rest > self.buffer.len() {
            rest -= self.buffer.len();
            self.buffer.clear();
            self.fill().await?;
        }
        self.buffer.advance(rest);
        Ok(tag)
    }

    /// Whether the next message is already buffered.
    pub(crate) fn has_next(&self) -> bool {
        matches!(message_length(&self.buffer, 1, self.bytes_max), Ok(Some(_)))
    }

    /// Reads the first message of a connection, which has no tag.
    pub(crate) async fn first(&mut self) -> io::Result<Option<Bytes>> {
        self.message(0).await.map(|it| it.map(|bytes| bytes.slice(4..)))
    }

    /// Reads the next message. Returns `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        self.message(1).await.map(|it| it.map(Frame))
    }

    async fn message(&mut self, tag: usize) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(length) = message_length(&self.buffer, tag, self.bytes_max)? {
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

/// Returns the length of the first message, if all of it is in the buffer.
fn message_length(buffer: &[u8], tag: usize, bytes_max: usize) -> io::Result<Option<usize>> {
    let Some(length) = buffer.get(tag..tag + 4) else { return Ok(None) };
    let length = length.iter().fold(0, |sum, &byte| sum << 8 | usize::from(byte));
    if !(4..=bytes_max).contains(&length) {
        let reason = format!("invalid message length {length}: the limit is {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok((buffer.len() >= tag + length).then_some(tag + length))
}

/// A message's body does not match its type.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Malformed;

impl From<Malformed> for io::Error {
    fn from(_: Malformed) -> Self {
        Self::other("it does not speak PostgreSQL's protocol")
    }
}

/// Reads the fields of a message's body.
#[derive(Debug)]
pub(crate) struct BodyReader(pub(crate) Bytes);

impl BodyReader {
    pub(crate) fn byte(&mut self) -> Result<u8, Malformed> {
        self.0.try_get_u8().map_err(|_| Malformed)
    }

    /// Reads `S` for a statement or `P` for a portal.
    fn kind(&mut self) -> Result<u8, Malformed> {
        Some(self.byte()?).filter(|it| matches!(it, b'S' | b'P')).ok_or(Malformed)
    }

    pub(crate) fn read_u16(&mut self) -> Result<u16, Malformed> {
        self.0.try_get_u16().map_err(|_| Malformed)
    }

    pub(crate) fn read_i32(&mut self) -> Result<i32, Malformed> {
        self.0.try_get_i32().map_err(|_| Malformed)
    }

    /// Reads a format: 0 is text, 1 is binary. Any other would fail the operation for everyone.
    pub(crate) fn format(&mut self) -> Result<i16, Malformed> {
        Some(self.read_u16()?.cast_signed()).filter(|it| matches!(it, 0 | 1)).ok_or(Malformed)
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if self.0.len() < length { Err(Malformed) } else { Ok(self.0.split_to(length)) }
    }

    /// Reads length-prefixed bytes; `None` is NULL.
    pub(crate) fn value(&mut self) -> Result<Option<Bytes>, Malformed> {
        usize::try_from(self.read_i32()?).ok().map(|length| self.bytes(length)).transpose()
    }

    /// Reads a zero-terminated string.
    pub(crate) fn text(&mut self) -> Result<String, Malformed> {
        let length = self.0.iter().position(|&byte| byte == 0).ok_or(Malformed)?;
        let text = self.0.split_to(length);
        self.0.advance(1);
        String::from_utf8(text.into()).map_err(|_| Malformed)
    }

    /// Reads a length-prefixed list.
    pub(crate) fn list<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let length = self.read_u16()?;
        (0..length).map(|_| read(self)).collect()
    }
}

/// A message from a driver.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum PgMessage {
    /// Runs the statements in one text.
    Query(String),
    /// Prepares a statement under a name.
    Parse { name: String, sql: String, types: Vec<u32> },
    /// Binds values to a statement, which creates a portal.
    Bind { portal: String, statement: String, values: Vec<Value>, formats: Vec<i16> },
    /// Asks for the parameters and columns of a statement (`S`) or a portal (`P`).
    Describe { kind: u8, name: String },
    /// Fetches at most `rows` rows from a portal; 0 means all.
    Execute { portal: String, rows: i32 },
    /// Closes a statement or a portal.
    Close { kind: u8, name: String },
    /// Asks for the pending replies.
    Flush,
    /// Ends a group of messages.
    Sync,
    /// Ends the connection.
    Terminate,
    /// Data for a `COPY`.
    CopyData(Bytes),
    /// The whole CopyDone or CopyFail message.
    CopyEnd(Bytes),
    /// The instance's signature on the next statement or chunk.
    Signature(Bytes),
    /// The name of the request that the next statements belong to. It is empty for none.
    Request(String),
    /// A Query, Parse or Bind for which PostgreSQL gives an error, but keeps the connection.
    Invalid { is_query: bool, code: &'static str, reason: &'static str },
    /// A FunctionCall, or a message of an unknown type.
    Other(u8),
}

/// The value of a statement's parameter.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Value {
    /// 0 is text, 1 is binary.
    pub(crate) format: i16,
    /// `None` is NULL.
    pub(crate) bytes: Option<Bytes>,
}

impl PgMessage {
    pub(crate) fn parse(frame: &Frame) -> Result<Self, Malformed> {
        let mut reader = BodyReader(frame.body());
        Ok(match frame.tag() {
            b'Q' => Self::Query(reader.text()?),
            b'P' => Self::Parse {
                name: reader.text()?,
                sql: reader.text()?,
                types: reader.list(|it| Ok(it.read_i32()?.cast_unsigned()))?,
            },
            b'B' => parse_bind(&mut reader)?,
            b'D' => Self::Describe { kind: reader.kind()?, name: reader.text()? },
            b'E' => Self::Execute { portal: reader.text()?, rows: reader.read_i32()?.max(0) },
            b'C' => Self::Close { kind: reader.kind()?, name: reader.text()? },
            b'H' => Self::Flush,
            b'S' => Self::Sync,
            b'X' => Self::Terminate,
            b'd' => Self::CopyData(frame.body()),
            b'c' | b'f' => Self::CopyEnd(frame.bytes().clone()),
            REQUEST => Self::Request(BodyReader(frame.body()).text()?),
            SIGNATURE => Self::Signature(frame.body()),
            other => Self::Other(other),
        })
    }

    /// Names the mistake in a Query, Parse or Bind that [`Self::parse`] has refused.
    pub(crate) fn invalid(frame: &Frame) -> Self {
        let (is_query, body) = (frame.tag() == b'Q', frame.body());
        let mut texts = body.split(|&byte| byte == 0).take(if is_query { 1 } else { 2 });
        let (code, reason) = if texts.any(|it| str::from_utf8(it).is_err()) {
            ("22021", "invalid byte sequence for encoding \"UTF8\"")
        } else if frame.tag() == b'B' && has_unknown_format(BodyReader(body)) == Ok(true) {
            ("22023", "unsupported format code")
        } else {
            ("08P01", "invalid message format: its lengths or counts do not match")
        };
        Self::Invalid { is_query, code, reason }
    }

    /// Whether ReadyForQuery follows its reply, without a Sync.
    pub(crate) fn is_simple(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Other(_) | Self::Invalid { is_query: true, .. })
    }
}

/// Returns the format of a value or a column. A list has no format, one for all, or one for each.
pub(crate) fn format_at(formats: &[i16], index: usize) -> Result<i16, Malformed> {
    match formats {
        [] => Ok(0),
        [all] => Ok(*all),
        each => each.get(index).copied().ok_or(Malformed),
    }
}

fn has_unknown_format(mut bind: BodyReader) -> Result<bool, Malformed> {
    let _names = (bind.text()?, bind.text()?);
    let of_values = bind.list(BodyReader::read_u16)?;
    bind.list(BodyReader::value)?;
    let of_columns = bind.list(BodyReader::read_u16)?;
    Ok(of_values.into_iter().chain(of_columns).any(|format| format > 1))
}

fn parse_bind(reader: &mut BodyReader) -> Result<PgMessage, Malformed> {
    let (portal, statement) = (reader.text()?, reader.text()?);
    let formats = reader.list(BodyReader::format)?;
    let values = reader.list(BodyReader::value)?;
    if formats.len() > 1 && formats.len() != values.len() {
        return Err(Malformed);
    }
    let values = values.into_iter().enumerate();
    let values =
        values.map(|(index, bytes)| Ok(Value { format: format_at(&formats, index)?, bytes }));
    let values = values.collect::<Result<_, Malformed>>()?;
    Ok(PgMessage::Bind { portal, statement, values, formats: reader.list(BodyReader::format)? })
}

/// Appends a message to the output.
pub(crate) fn put(out: &mut BytesMut, tag: u8, body: impl FnOnce(&mut BytesMut)) {
    out.put_u8(tag);
    let index = out.len();
    out.put_u32(0);
    body(out);
    let length = u32::try_from(out.len() - index).unwrap_or(u32::MAX);
    out[index..index + 4].copy_from_slice(&length.to_be_bytes());
}

/// Appends a zero-terminated string.
pub(crate) fn put_text(out: &mut BytesMut, text: &str) {
    // A zero byte inside would end the string early.
    out.extend(text.bytes().filter(|&byte| byte != 0));
    out.put_u8(0);
}

/// Appends length-prefixed bytes; `None` is NULL.
pub(crate) fn put_value(out: &mut BytesMut, value: Option<&[u8]>) {
    out.put_i32(value.and_then(|it| it.len().try_into().ok()).unwrap_or(-1));
    out.put_slice(value.unwrap_or_default());
}

/// Appends ParameterStatus.
pub(crate) fn put_parameter(out: &mut BytesMut, name: &str, value: &str) {
    put(out, b'S', |out| {
        put_text(out, name);
        put_text(out, value);
    });
}

/// Appends ReadyForQuery.
pub(crate) fn put_ready(out: &mut BytesMut, status: u8) {
    put(out, b'Z', |out| out.put_u8(status));
}

/// Returns the messages in a reply.
pub(crate) fn frames(messages: &Bytes) -> impl Iterator<Item = Frame> + use<> {
    let mut rest = messages.clone();
    std::iter::from_fn(move || {
        let length = message_length(&rest, 1, usize::MAX / 2).ok()??;
        Some(Frame(rest.split_to(length)))
    })
}

/// Returns the fields of an error or a notice.
pub(crate) fn error_fields(body: &Bytes) -> Vec<(u8, String)> {
    let fields = body.split(|&byte| byte == 0).filter_map(<[u8]>::split_first);
    fields.map(|(kind, text)| (*kind, String::from_utf8_lossy(text).into_owned())).collect()
}

/// Returns the message field of an error.
pub(crate) fn error_message(body: &Bytes) -> String {
    let message = error_fields(body).into_iter().find(|it| it.0 == b'M');
    message.map_or_else(|| "it failed without a message".to_owned(), |it| it.1)
}

/// Whether a message is an error after which the server closes the connection.
pub(crate) fn is_fatal(frame: &Frame) -> bool {
    frame.tag() == b'E' && error_fields(&frame.body()).contains(&(b'V', "FATAL".to_owned()))
}

/// Appends an error or a notice.
pub(crate) fn put_fields(out: &mut BytesMut, tag: u8, fields: &[(u8, impl AsRef<str>)]) {
    put(out, tag, |out| {
        for (field, text) in fields {
            out.put_u8(*field);
            put_text(out, text.as_ref());
        }
        out.put_u8(0);
    });
}

/// Builds an ErrorResponse of the gate itself.
pub(crate) fn error(severity: &str, code: &str, message: &str, hint: &str) -> Bytes {
    let fields = [(b'S', severity), (b'V', severity), (b'C', code), (b'M', message), (b'H', hint)];
    let mut out = BytesMut::new();
    put_fields(&mut out, b'E', &fields[..fields.len() - usize::from(hint.is_empty())]);
    out.freeze()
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
        let expected = PgMessage::Bind {
            portal: "p".to_owned(),
            statement: "s".to_owned(),
            values: vec![value(Some(Bytes::from_static(b"ab"))), value(None)],
            formats: Vec::new(),
        };
        assert_eq!(PgMessage::parse(&frame(b'B', body)), Ok(expected));
    }

    proptest! {
        #![proptest_config(crate::proptest_config(500))]

        #[test]
        fn any_message_is_parsed_or_refused(tag in any::<u8>(), body in vec(any::<u8>(), 0..80)) {
            let _ = PgMessage::parse(&frame(tag, &body));
            let _ = message_length(&body, usize::from(tag & 1), 50);
            let _ = error_fields(&body.clone().into());
            let _ = frames(&body.into()).count();
        }
    }
}

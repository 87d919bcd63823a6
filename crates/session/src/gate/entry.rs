//! How a replica connects: what it wants, and who it is.

use super::{
    cancel::Cancel,
    core::Core,
    scram::{MECHANISM, Verifier},
    settings::{APPLICATION, Defaults, Settings, Values},
    signed::SIGNED,
    sql,
    upstream::{CancelKey, Refusal},
    vote::Trouble,
    wire::{Frames, Malformed, Parts, error, put, put_ready, put_text},
};
use crate::tls::{Socket, Tls, accept};
use bytes::{BufMut as _, Bytes, BytesMut};
use quorate_types::ReplicaId;
use std::{io, sync::Arc};
use tokio::{
    io::{AsyncWriteExt as _, ReadHalf, WriteHalf},
    net::TcpStream,
};

type Reader = ReadHalf<Box<dyn Socket>>;
type Writer = WriteHalf<Box<dyn Socket>>;

/// Requests that come in place of a version.
const CANCEL: i32 = 80_877_102;
pub(super) const SSL: i32 = 80_877_103;
pub(super) const GSS: i32 = 80_877_104;

/// How an application's name can name its session.
const SESSION_NAME: &str = "quorate.session=";

/// A replica that showed who it is.
pub(super) struct Entered {
    pub(super) replica: ReplicaId,
    pub(super) frames: Frames<Reader>,
    pub(super) socket: Writer,
    pub(super) defaults: Arc<Defaults>,
    pub(super) settings: Arc<Settings>,
    pub(super) request: Option<String>,
    pub(super) cancel: Cancel,
}

/// Why a replica is not let in.
#[derive(Debug)]
pub(super) struct Refused(Bytes);

impl Refused {
    fn new(code: &str, message: &str, hint: &str) -> Self {
        Self(error("FATAL", code, message, hint))
    }
}

impl From<Malformed> for Refused {
    fn from(_: Malformed) -> Self {
        Self::new("08P01", "the message makes no sense", "is this a PostgreSQL driver?")
    }
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|it| it.downcast_ref::<Refusal>()) {
            Some(Refusal(frame)) => Self(frame.bytes().clone()),
            None => Self::new("08006", &error.to_string(), "is the database up?"),
        }
    }
}

/// What a replica says at the start.
#[derive(Debug, Default, Eq, PartialEq)]
struct Start {
    user: String,
    database: Option<String>,
    settings: Values,
    session: Option<String>,
    /// The options of the protocol that it asks for, of which the gate knows none.
    unknown: Vec<String>,
}

/// Answers requests for TLS, and gives the first other message and whether it came with TLS.
async fn secure(
    tls: Option<&Tls>,
    socket: TcpStream,
) -> io::Result<(Frames<Reader>, Writer, Bytes, bool)> {
    let ended = || io::Error::from(io::ErrorKind::UnexpectedEof);
    let mut plain = socket;
    // A driver may ask for GSSAPI first.
    for _ in 0..3 {
        let mut frames = Frames::new(plain);
        let first = frames.first().await?.ok_or_else(ended)?;
        plain = frames.into_socket().ok_or(Malformed)?;
        let kind = Parts(first.clone()).long()?;
        let tls = tls.filter(|_| kind == SSL);
        if matches!(kind, SSL | GSS) {
            plain.write_all(if tls.is_some() { b"S" } else { b"N" }).await?;
            if tls.is_none() {
                continue;
            }
        }
        let (read, socket) = tokio::io::split(accept(tls, plain).await?);
        let mut frames = Frames::new(read);
        let first = if tls.is_some() { frames.first().await?.ok_or_else(ended)? } else { first };
        return Ok((frames, socket, first, tls.is_some()));
    }
    Err(Malformed.into())
}

/// Lets an instance in, or tells it why not; `None` where there is nobody to go on with.
pub(super) async fn enter(
    core: &Core,
    (verifiers, tls): (&[Verifier], Option<&Tls>),
    socket: TcpStream,
) -> io::Result<Option<Entered>> {
    let (mut frames, mut socket, first, is_secure) = secure(tls, socket).await?;
    let mut parts = Parts(first);
    let version = parts.long()?;
    if version == CANCEL {
        core.cancels.cancel(CancelKey { number: parts.long()?, secret: parts.long()? });
        return Ok(None);
    }
    let mut out = BytesMut::new();
    let entered = async {
        if tls.is_some() && !is_secure {
            let hint = "add sslmode=verify-full to the URL";
            return Err(Refused::new("28000", "this gate takes only connections with TLS", hint));
        }
        let start = start(&mut parts)?;
        if version >> 16 != 3 {
            let hint = "use a driver that is younger than 2003";
            return Err(Refused::new("0A000", "only version 3 of the protocol is spoken", hint));
        }
        if version & 0xffff > 0 || !start.unknown.is_empty() {
            put(&mut out, b'v', |out| {
                out.put_i32(3 << 16);
                out.put_i32(start.unknown.len().try_into().unwrap_or(0));
                start.unknown.iter().for_each(|name| put_text(out, name));
            });
        }
        let replica = authenticate(core, verifiers, &start, (&mut frames, &mut socket), &mut out);
        let replica = replica.await?;
        let defaults = admit(core, replica, start.settings.clone()).await?;
        let settings = Arc::new(Settings { startup: start.settings, ..Settings::default() });
        let cancel = core.cancels.add().map_err(|error| io::Error::other(error.to_string()))?;
        greet(core, replica, &settings, cancel.key, &mut out).await?;
        Ok((replica, defaults, settings, start.session, cancel))
    };
    let entered = entered.await;
    if let Err(Refused(error)) = &entered {
        out.extend_from_slice(error);
    }
    socket.write_all(&out).await?;
    socket.flush().await?;
    frames.trust();
    Ok(entered.ok().map(|(replica, defaults, settings, request, cancel)| Entered {
        replica,
        frames,
        socket,
        defaults,
        settings,
        request,
        cancel,
    }))
}

/// The request that the first message of a connection names, or an empty name.
pub(super) fn named_request(first: &Bytes) -> String {
    let start = start(&mut Parts(first.slice(first.len().min(4)..)));
    start.ok().and_then(|it| it.session).unwrap_or_default()
}

/// Refuses a replica whose settings would lose it every vote.
async fn admit(core: &Core, by: ReplicaId, settings: Values) -> Result<Arc<Defaults>, Refused> {
    match core.connected.admit(core.committee, by, settings).await {
        Ok(defaults) => Ok(defaults),
        Err(reason) => {
            let hint = "give all replicas the same settings: see their URLs, PGOPTIONS and PGTZ";
            let refused = Refused::new("22023", &reason, hint);
            core.accuse(by, "none", "the start of a connection", &Trouble::Differs(reason));
            Err(refused)
        }
    }
}

fn start(parts: &mut Parts) -> Result<Start, Refused> {
    let mut start = Start::default();
    loop {
        let name = parts.text()?;
        if name.is_empty() {
            return Ok(start);
        }
        let value = parts.text()?;
        match name.as_str() {
            "user" => start.user = value,
            "database" => start.database = Some(value),
            "replication" => {
                let hint = "connect to the database itself for it";
                return Err(Refused::new("0A000", "the gate does no replication", hint));
            }
            "options" => options(&value, &mut start)?,
            _ => set(&name, value, &mut start)?,
        }
    }
}

/// `-c name=value`, as many as there are. A backslash keeps the next character in its word.
fn options(text: &str, start: &mut Start) -> Result<(), Refused> {
    let (mut words, mut characters) = (vec![String::new()], text.chars());
    while let Some(character) = characters.next() {
        match (character, words.last_mut()) {
            ('\\', Some(word)) => word.extend(characters.next()),
            (_, Some(word)) if !character.is_ascii_whitespace() => word.push(character),
            _ => words.push(String::new()),
        }
    }
    let mut words = words.iter().map(String::as_str).filter(|it| !it.is_empty());
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("--").or_else(|| word.strip_prefix("-c")) {
            Some("") => words.next(),
            other => other,
        };
        let Some((name, value)) = setting.and_then(|it| it.split_once('=')) else {
            let hint = "options are `-c name=value`";
            return Err(Refused::new("22023", &format!("the option `{word}` is unknown"), hint));
        };
        let name = name.replace('-', "_").to_ascii_lowercase();
        if matches!(name.as_str(), "user" | "database" | "options" | "replication") {
            let message = format!("unrecognized configuration parameter \"{name}\"");
            return Err(Refused::new("42704", &message, ""));
        }
        set(&name, value.to_owned(), start)?;
    }
    Ok(())
}

fn set(name: &str, value: String, start: &mut Start) -> Result<(), Refused> {
    if name.starts_with("_pq_.") {
        start.unknown.push(name.to_owned());
        return Ok(());
    }
    let name = name.to_ascii_lowercase();
    match name.as_str() {
        "client_encoding" => {
            if !is_utf8(&value) {
                let message = format!("client_encoding is {value}, and replicas have to agree");
                return Err(Refused::new("22023", &message, "set client_encoding to UTF8"));
            }
        }
        APPLICATION if value.starts_with(SESSION_NAME) => {
            start.session = start
                .session
                .take()
                .or_else(|| value.strip_prefix(SESSION_NAME).map(str::to_owned));
        }
        sql::SESSION => start.session = Some(value).filter(|it| !it.is_empty()),
        "user" | "database" | "options" | "replication" => return Err(Malformed.into()),
        _ => {
            start.settings.insert(name, value);
        }
    }
    Ok(())
}

/// Whether this is one of the names of UTF-8.
pub(super) fn is_utf8(encoding: &str) -> bool {
    let plain: String = encoding.chars().filter(char::is_ascii_alphanumeric).collect();
    matches!(plain.to_ascii_uppercase().as_str(), "UTF8" | "UNICODE")
}

async fn authenticate(
    core: &Core,
    verifiers: &[Verifier],
    start: &Start,
    (frames, socket): (&mut Frames<Reader>, &mut Writer),
    out: &mut BytesMut,
) -> Result<ReplicaId, Refused> {
    let denied = || {
        let hint = "each replica has a user and a password of its own: see the gate's output";
        let message = format!("password authentication failed for user \"{}\"", start.user);
        Refused::new("28P01", &message, hint)
    };
    let number = start.user.strip_prefix('r').and_then(|it| it.parse::<u16>().ok());
    let verifier = number.and_then(|it| verifiers.get(usize::from(it)));
    let (Some(number), Some(verifier)) = (number, verifier) else { return Err(denied()) };
    put(out, b'R', |out| {
        out.put_i32(10);
        put_text(out, MECHANISM);
        out.put_u8(0);
    });
    let first = answer(frames, socket, out).await?;
    let mut parts = Parts(first);
    let _mechanism = parts.text()?;
    let length = usize::try_from(parts.long()?).map_err(|_| Malformed)?;
    let first = String::from_utf8(parts.bytes(length)?.into()).map_err(|_| Malformed)?;
    let (exchange, challenge) = verifier.challenge(&first).ok_or_else(denied)?;
    put(out, b'R', |out| {
        out.put_i32(11);
        out.put_slice(challenge.as_bytes());
    });
    let last = String::from_utf8(answer(frames, socket, out).await?.into());
    let Some(proof) = exchange.finish(&last.map_err(|_| Malformed)?) else {
        core.warn_of_password(ReplicaId(number));
        return Err(denied());
    };
    put(out, b'R', |out| {
        out.put_i32(12);
        out.put_slice(proof.as_bytes());
    });
    put(out, b'R', |out| out.put_i32(0));
    if let Some(name) = start.database.as_deref().filter(|it| *it != core.pool.database().name()) {
        let message = format!("database \"{name}\" is not behind this gate");
        let hint = format!("it has `{}`", core.pool.database().name());
        return Err(Refused::new("3D000", &message, &hint));
    }
    Ok(ReplicaId(number))
}

async fn answer(
    frames: &mut Frames<Reader>,
    socket: &mut Writer,
    out: &mut BytesMut,
) -> Result<Bytes, Refused> {
    socket.write_all(out).await?;
    socket.flush().await?;
    out.clear();
    match frames.next().await? {
        Some(frame) if frame.tag() == b'p' => Ok(frame.body()),
        _ => Err(Malformed.into()),
    }
}

/// Tells what the server would, under the settings of this connection.
async fn greet(
    core: &Core,
    replica: ReplicaId,
    settings: &Arc<Settings>,
    key: CancelKey,
    out: &mut BytesMut,
) -> Result<(), Refused> {
    let taken = core.private(replica, false).take(settings).await?;
    for (name, value) in &taken.upstream.parameters {
        put_parameter(out, name, value);
    }
    taken.release().await;
    if !core.verifying.is_empty() {
        put_parameter(out, SIGNED, "on");
    }
    put(out, b'K', |out| {
        out.put_i32(key.number);
        out.put_i32(key.secret);
    });
    put_ready(out, b'I');
    Ok(())
}

/// Adds the message that tells of a setting.
fn put_parameter(out: &mut BytesMut, name: &str, value: &str) {
    put(out, b'S', |out| {
        put_text(out, name);
        put_text(out, value);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn read(text: &str) -> Result<Start, Refused> {
        start(&mut Parts(Bytes::copy_from_slice(text.as_bytes())))
    }

    #[test]
    fn settings_and_the_session_are_read_from_the_start() {
        let text = "user\0r1\0options\0-c search_path=shop -cTimeZone=UTC\0\
                    application_name\0quorate.session=s1\0client_encoding\0'utf-8'\0\0";
        let start = read(text).unwrap();
        assert_eq!((start.user.as_str(), start.session.as_deref()), ("r1", Some("s1")));
        let settings = [("search_path", "shop"), ("timezone", "UTC")];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(start.settings, Values::from(settings));
        for wrong in
            ["client_encoding\0LATIN1\0\0", "replication\0true\0\0", "options\0-x\0\0", "a"]
        {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded(300))]

        #[test]
        fn whatever_comes_first_is_read_or_refused(bytes in vec(any::<u8>(), 0..60)) {
            let _ = start(&mut Parts(bytes.into()));
        }
    }
}

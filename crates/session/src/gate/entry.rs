//! How a replica connects: what it wants, and who it is.

use super::{
    core::Core,
    operation::Settings,
    scope::Trouble,
    scram::{MECHANISM, Verifier},
    settings::Defaults,
    sql,
    upstream::{CancelKey, error},
    wire::{Frames, Malformed, Parts, put, put_ready, put_text},
};
use bytes::{BufMut as _, Bytes, BytesMut};
use quorate_types::ReplicaId;
use std::{io, sync::Arc};
use tokio::{
    io::AsyncWriteExt as _,
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};

/// Requests that come in place of a version.
const CANCEL: i32 = 80_877_102;
const SSL: i32 = 80_877_103;
const GSS: i32 = 80_877_104;

/// How an application's name can name its session.
const SESSION_NAME: &str = "quorate.session=";

/// A replica that showed who it is.
pub(super) struct Entered {
    pub(super) replica: ReplicaId,
    pub(super) frames: Frames<OwnedReadHalf>,
    pub(super) socket: OwnedWriteHalf,
    pub(super) defaults: Arc<Defaults>,
    pub(super) session: Option<String>,
    pub(super) cancel_key: CancelKey,
}

/// Why a replica is not let in.
#[derive(Debug)]
pub(super) struct Refused(Bytes);

impl Refused {
    fn new(code: &str, message: &str, hint: &str) -> Self {
        Self(error("FATAL", code, message, Some(hint)))
    }
}

impl From<Malformed> for Refused {
    fn from(_: Malformed) -> Self {
        Self::new("08P01", "the message makes no sense", "is this a PostgreSQL driver?")
    }
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Self {
        Self::new("08006", &error.to_string(), "is the database up?")
    }
}

/// What a replica says at the start.
#[derive(Debug, Default, Eq, PartialEq)]
struct Start {
    user: String,
    database: Option<String>,
    settings: Settings,
    session: Option<String>,
}

/// Lets a replica in, or tells it why not; `None` where there is nobody to go on with.
pub(super) async fn enter(
    core: &Core,
    verifiers: &[Verifier],
    socket: TcpStream,
) -> io::Result<Option<Entered>> {
    socket.set_nodelay(true)?;
    let (read, mut socket) = socket.into_split();
    let mut frames = Frames::new(read);
    let (version, start) = loop {
        let Some(first) = frames.first().await? else { return Ok(None) };
        let mut parts = Parts(first);
        match parts.long() {
            // Encryption comes with a tunnel.
            Ok(SSL | GSS) => socket.write_all(b"N").await?,
            Ok(CANCEL) => {
                if let (Ok(number), Ok(secret)) = (parts.long(), parts.long()) {
                    core.cancel(CancelKey { number, secret }).await;
                }
                return Ok(None);
            }
            Err(Malformed) => return Ok(None),
            Ok(version) => break (version, start(&mut parts)),
        }
    };
    let mut out = BytesMut::new();
    let entered = async {
        let start = start?;
        if version >> 16 != 3 {
            let hint = "use a driver that is younger than 2003";
            return Err(Refused::new("0A000", "only version 3 of the protocol is spoken", hint));
        }
        if version & 0xffff > 0 {
            put(&mut out, b'v', |out| {
                out.put_i32(3 << 16);
                out.put_i32(0);
            });
        }
        let replica = authenticate(core, verifiers, &start, (&mut frames, &mut socket), &mut out);
        let replica = replica.await?;
        let defaults = admit(core, replica, start.settings).await?;
        let key = core.cancels.key().map_err(|error| io::Error::other(error.to_string()))?;
        greet(core, replica, &defaults.settings, key, &mut out).await?;
        Ok((replica, defaults, start.session, key))
    };
    match entered.await {
        Ok((replica, defaults, session, cancel_key)) => {
            socket.write_all(&out).await?;
            frames.trust();
            Ok(Some(Entered { replica, frames, socket, defaults, session, cancel_key }))
        }
        Err(Refused(error)) => {
            socket.write_all(&error).await?;
            Ok(None)
        }
    }
}

/// Refuses a replica whose settings would lose it every vote.
async fn admit(core: &Core, by: ReplicaId, settings: Settings) -> Result<Arc<Defaults>, Refused> {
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

/// `-c name=value`, as many as there are.
fn options(text: &str, start: &mut Start) -> Result<(), Refused> {
    let mut words = text.split_ascii_whitespace();
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("--").or_else(|| word.strip_prefix("-c")) {
            Some("") => words.next(),
            other => other,
        };
        let Some((name, value)) = setting.and_then(|it| it.split_once('=')) else {
            let hint = "options are `-c name=value`";
            return Err(Refused::new("22023", &format!("the option `{word}` is unknown"), hint));
        };
        set(name, value.to_owned(), start)?;
    }
    Ok(())
}

fn set(name: &str, value: String, start: &mut Start) -> Result<(), Refused> {
    let name = name.to_ascii_lowercase();
    match name.as_str() {
        "client_encoding" => {
            if !is_utf8(&value) {
                let message = format!("client_encoding is {value}, and replicas have to agree");
                return Err(Refused::new("22023", &message, "set client_encoding to UTF8"));
            }
        }
        // A replica's own name for itself.
        "application_name" => {
            start.session = start
                .session
                .take()
                .or_else(|| value.strip_prefix(SESSION_NAME).map(str::to_owned));
        }
        sql::SESSION => start.session = Some(value).filter(|it| !it.is_empty()),
        _ if name.starts_with("_pq_.") => {}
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
    (frames, socket): (&mut Frames<OwnedReadHalf>, &mut OwnedWriteHalf),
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
    let proof = exchange.finish(&last.map_err(|_| Malformed)?).ok_or_else(denied)?;
    put(out, b'R', |out| {
        out.put_i32(12);
        out.put_slice(proof.as_bytes());
    });
    put(out, b'R', |out| out.put_i32(0));
    if let Some(name) = start.database.as_deref().filter(|it| *it != core.database.name()) {
        let message = format!("database \"{name}\" is not behind this gate");
        let hint = format!("it has `{}`", core.database.name());
        return Err(Refused::new("3D000", &message, &hint));
    }
    Ok(ReplicaId(number))
}

async fn answer(
    frames: &mut Frames<OwnedReadHalf>,
    socket: &mut OwnedWriteHalf,
    out: &mut BytesMut,
) -> Result<Bytes, Refused> {
    socket.write_all(out).await?;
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
    let (pool, taken) = core.take_private(replica, settings).await?;
    for (name, value) in &taken.upstream.parameters {
        put_parameter(out, name, value);
    }
    pool.put(taken);
    put(out, b'K', |out| {
        out.put_i32(key.number);
        out.put_i32(key.secret);
    });
    put_ready(out, b'I');
    Ok(())
}

/// Adds the message that tells of a setting.
pub(super) fn put_parameter(out: &mut BytesMut, name: &str, value: &str) {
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
        assert_eq!(start.settings, Settings::from(settings));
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

//! The start of an instance's connection: TLS, the startup message and authentication.

use super::{cancel::CancelListener, scram::MECHANISM};
use crate::gate::{
    audit::signed::SIGNED,
    core::Core,
    database::{
        settings::{APPLICATION, SettingValues, Settings, StartupSettings},
        upstream::{CancelKey, ConnectionRefusal},
    },
    sql,
    vote::OperationError,
    wire::{
        BodyReader, FrameReader, MESSAGE_BYTES_MAX, Malformed, NAMING, Reader, Writer, error, put,
        put_parameter, put_ready, put_text, split,
    },
};
use crate::tls::accept;
use bytes::{BufMut as _, Bytes, BytesMut};
use quorate_types::ReplicaId;
use std::{io, sync::Arc};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

/// The request codes that a first message may have instead of a protocol version.
const CANCEL: i32 = 80_877_102;
pub(crate) const SSL: i32 = 80_877_103;
pub(crate) const GSS: i32 = 80_877_104;

/// With this prefix, `application_name` names the request.
const REQUEST_PREFIX: &str = "quorate.session=";

/// The connection of an authenticated instance.
pub(crate) struct Accepted {
    pub(crate) replica: ReplicaId,
    pub(crate) frames: Reader,
    pub(crate) socket: Writer,
    pub(crate) registration: Arc<StartupSettings>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) request: Option<String>,
    pub(crate) cancel: CancelListener,
}

/// The error message for an instance that may not connect.
#[derive(Debug)]
pub(crate) struct Rejection(pub(crate) Bytes);

impl Rejection {
    fn new(code: &str, message: &str, hint: &str) -> Self {
        Self(error("FATAL", code, message, hint))
    }
}

impl From<Malformed> for Rejection {
    fn from(_: Malformed) -> Self {
        Self::new("08P01", "invalid message", "is this a PostgreSQL driver?")
    }
}

impl From<io::Error> for Rejection {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|it| it.downcast_ref::<ConnectionRefusal>()) {
            Some(ConnectionRefusal(frame)) => Self(frame.bytes().clone()),
            None => Self::new("08006", &error.to_string(), "is the database up?"),
        }
    }
}

/// The parameters of a startup message.
#[derive(Debug, Default, Eq, PartialEq)]
struct Startup {
    user: String,
    database: Option<String>,
    settings: SettingValues,
    session: Option<String>,
    /// The protocol options that the driver asks for. The gate supports none.
    unknown: Vec<String>,
}

/// A connection during its handshake.
struct Handshake<'a> {
    core: &'a Core,
    frames: Reader,
    socket: Writer,
    out: BytesMut,
    is_secure: bool,
}

/// Answers requests for encryption, and returns the first other message.
async fn negotiate_tls(core: &Core, mut plain: TcpStream) -> io::Result<(Handshake<'_>, Bytes)> {
    let eof = || io::Error::from(io::ErrorKind::UnexpectedEof);
    // A driver may ask for GSSAPI first.
    for _ in 0..3 {
        let mut frames = FrameReader::new(plain);
        let first = frames.first().await?.ok_or_else(eof)?;
        plain = frames.into_socket().ok_or(Malformed)?;
        let kind = BodyReader(first.clone()).read_i32()?;
        let tls = core.tls.as_ref().filter(|_| kind == SSL);
        if matches!(kind, SSL | GSS) {
            plain.write_all(if tls.is_some() { b"S" } else { b"N" }).await?;
            if tls.is_none() {
                continue;
            }
        }
        let (mut frames, socket) = split(accept(tls, plain).await?);
        let first = if tls.is_some() { frames.first().await?.ok_or_else(eof)? } else { first };
        let (out, is_secure) = (BytesMut::new(), tls.is_some());
        return Ok((Handshake { core, frames, socket, out, is_secure }, first));
    }
    Err(Malformed.into())
}

/// Performs the handshake. Returns `None` after a cancel request or a rejection.
pub(crate) async fn accept_instance(
    core: &Core,
    socket: TcpStream,
) -> io::Result<Option<Accepted>> {
    let (mut handshake, first) = negotiate_tls(core, socket).await?;
    let mut reader = BodyReader(first);
    let version = reader.read_i32()?;
    if version == CANCEL {
        core.cancels.cancel(CancelKey::read(&mut reader)?);
        return Ok(None);
    }
    let accepted = async {
        if core.tls.is_some() && !handshake.is_secure {
            let message = "this gate accepts only connections with TLS";
            return Err(Rejection::new("28000", message, "add sslmode=verify-full to the URL"));
        }
        let startup = parse_startup(&mut reader)?;
        if version >> 16 != 3 {
            let hint = "use a driver from 2003 or later";
            return Err(Rejection::new("0A000", "only protocol version 3 is supported", hint));
        }
        if version & 0xffff > 0 || !startup.unknown.is_empty() {
            put(&mut handshake.out, b'v', |out| {
                out.put_i32(3 << 16);
                out.put_i32(startup.unknown.len().try_into().unwrap_or(0));
                startup.unknown.iter().for_each(|name| put_text(out, name));
            });
        }
        let replica = handshake.authenticate(&startup).await?;
        let registration = check_settings(core, replica, startup.settings.clone()).await?;
        let settings = Arc::new(Settings { startup: startup.settings, ..Settings::default() });
        let cancel = core.cancels.register()?;
        handshake.greet(replica, &settings, cancel.key).await?;
        Ok((replica, registration, settings, startup.session, cancel))
    };
    let accepted = accepted.await;
    if let Err(Rejection(error)) = &accepted {
        handshake.out.extend_from_slice(error);
    }
    handshake.flush().await?;
    let Handshake { mut frames, socket, .. } = handshake;
    // Only a peer that has authenticated may send large messages.
    frames.bytes_max = MESSAGE_BYTES_MAX;
    let Ok((replica, registration, settings, request, cancel)) = accepted else { return Ok(None) };
    Ok(Some(Accepted { replica, frames, socket, registration, settings, request, cancel }))
}

/// Returns the request that a startup message names, or an empty name.
pub(crate) fn named_request(first: &Bytes) -> String {
    let startup = parse_startup(&mut BodyReader(first.slice(first.len().min(4)..)));
    startup.ok().and_then(|it| it.session).unwrap_or_default()
}

/// Refuses an instance that would lose every vote because of its settings.
async fn check_settings(
    core: &Core,
    replica: ReplicaId,
    settings: SettingValues,
) -> Result<Arc<StartupSettings>, Rejection> {
    core.connected.admit(core.committee, replica, settings).await.map_err(|reason| {
        let hint = "give all instances the same settings: check their URLs, PGOPTIONS and PGTZ";
        let rejection = Rejection::new("22023", &reason, hint);
        let deviation = OperationError::Deviation(reason);
        core.report_disagreement(replica, "none", "the start of a connection", &deviation);
        rejection
    })
}

fn parse_startup(reader: &mut BodyReader) -> Result<Startup, Rejection> {
    let (mut startup, mut parameters) = (Startup::default(), Vec::<(String, String)>::new());
    loop {
        let name = reader.text()?;
        if name.is_empty() {
            // As in PostgreSQL, these override `options`, whichever came first.
            parameters.into_iter().try_for_each(|it| apply_parameter(&it.0, it.1, &mut startup))?;
            return Ok(startup);
        }
        let value = reader.text()?;
        match name.as_str() {
            "user" => startup.user = value,
            "database" => startup.database = Some(value),
            "replication"
                if ["false", "off", "no", "0"].contains(&&*value.to_ascii_lowercase()) => {}
            "replication" => {
                let hint = "connect to the database directly";
                return Err(Rejection::new("0A000", "the gate does not support replication", hint));
            }
            "options" => parse_options(&value, &mut startup)?,
            _ => parameters.push((name, value)),
        }
    }
}

/// Parses any number of `-c name=value`. A backslash escapes the next character.
fn parse_options(text: &str, startup: &mut Startup) -> Result<(), Rejection> {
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
            return Err(Rejection::new("22023", &format!("the option `{word}` is unknown"), hint));
        };
        let name = name.replace('-', "_").to_ascii_lowercase();
        if matches!(name.as_str(), "user" | "database" | "options" | "replication") {
            let message = format!("unrecognized configuration parameter \"{name}\"");
            return Err(Rejection::new("42704", &message, ""));
        }
        apply_parameter(&name, value.to_owned(), startup)?;
    }
    Ok(())
}

fn apply_parameter(name: &str, value: String, startup: &mut Startup) -> Result<(), Rejection> {
    if name.starts_with("_pq_.") {
        startup.unknown.push(name.to_owned());
        return Ok(());
    }
    let name = name.to_ascii_lowercase();
    match name.as_str() {
        "client_encoding" => check_encoding(&value)?,
        APPLICATION if value.starts_with(REQUEST_PREFIX) => {
            startup.session.get_or_insert_with(|| value[REQUEST_PREFIX.len()..].to_owned());
        }
        sql::SESSION => startup.session = Some(value).filter(|it| !it.is_empty()),
        "user" | "database" | "options" | "replication" => return Err(Malformed.into()),
        _ => drop(startup.settings.insert(name, value)),
    }
    Ok(())
}

/// Refuses every encoding except UTF-8, under any of its names.
pub(crate) fn check_encoding(encoding: &str) -> Result<(), Rejection> {
    let plain: String = encoding.chars().filter(char::is_ascii_alphanumeric).collect();
    if matches!(plain.to_ascii_uppercase().as_str(), "UTF8" | "UNICODE") {
        return Ok(());
    }
    let message = format!("client_encoding is {encoding}, but the gate requires UTF-8");
    Err(Rejection::new("22023", &message, "set client_encoding to UTF8"))
}

impl Handshake<'_> {
    async fn authenticate(&mut self, startup: &Startup) -> Result<ReplicaId, Rejection> {
        let denied = || {
            let hint = "each instance has its own user and password: see the gate's output";
            let message = format!("password authentication failed for user \"{}\"", startup.user);
            Rejection::new("28P01", &message, hint)
        };
        let number = startup.user.strip_prefix('r').and_then(|it| it.parse::<u16>().ok());
        let verifier = number.and_then(|it| self.core.verifiers.get(usize::from(it)));
        let (Some(number), Some(verifier)) = (number, verifier) else { return Err(denied()) };
        self.put_authentication(10, &format!("{MECHANISM}\0\0"));
        let mut reader = BodyReader(self.exchange().await?);
        let _mechanism = reader.text()?;
        let length = usize::try_from(reader.read_i32()?).map_err(|_| Malformed)?;
        let first = String::from_utf8(reader.bytes(length)?.into()).map_err(|_| Malformed)?;
        let (exchange, challenge) = verifier.challenge(&first).ok_or_else(denied)?;
        self.put_authentication(11, &challenge);
        let last = String::from_utf8(self.exchange().await?.into()).map_err(|_| Malformed)?;
        let Some(proof) = exchange.finish(&last) else {
            self.core.warn_wrong_password(number);
            return Err(denied());
        };
        self.put_authentication(12, &proof);
        self.put_authentication(0, "");
        let served = self.core.pool.database().name();
        if let Some(name) = startup.database.as_deref().filter(|it| *it != served) {
            let message = format!("database \"{name}\" is not behind this gate");
            return Err(Rejection::new("3D000", &message, &format!("the gate serves `{served}`")));
        }
        Ok(ReplicaId(number))
    }

    /// Writes an Authentication message: 10 to 12 are the steps of SASL, and 0 means success.
    fn put_authentication(&mut self, kind: i32, data: &str) {
        put(&mut self.out, b'R', |out| {
            out.put_i32(kind);
            out.put_slice(data.as_bytes());
        });
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.out.split()).await?;
        self.socket.flush().await
    }

    /// Sends the output, and returns the driver's next SASL message.
    async fn exchange(&mut self) -> Result<Bytes, Rejection> {
        self.flush().await?;
        Ok(self.frames.next().await?.filter(|it| it.tag() == b'p').ok_or(Malformed)?.body())
    }

    /// Writes the messages that PostgreSQL would send after a login with these settings.
    async fn greet(
        &mut self,
        id: ReplicaId,
        settings: &Settings,
        key: CancelKey,
    ) -> io::Result<()> {
        let pooled = self.core.private_pool(id, false).take(settings).await?;
        for (name, value) in &pooled.upstream.parameters {
            put_parameter(&mut self.out, name, value);
        }
        pooled.release().await;
        put_parameter(&mut self.out, NAMING, "on");
        if !self.core.verifying_keys.is_empty() {
            put_parameter(&mut self.out, SIGNED, "on");
        }
        put(&mut self.out, b'K', |out| {
            out.put_i32(key.process_id);
            out.put_i32(key.secret);
        });
        put_ready(&mut self.out, b'I');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn parse(text: &str) -> Result<Startup, Rejection> {
        parse_startup(&mut BodyReader(Bytes::copy_from_slice(text.as_bytes())))
    }

    #[test]
    fn settings_and_the_request_name_are_read_from_the_startup_message() {
        let text = "user\0r1\0options\0-c search_path=shop -cTimeZone=UTC\0\
                    application_name\0quorate.session=s1\0client_encoding\0'utf-8'\0\0";
        let startup = parse(text).unwrap();
        assert_eq!((startup.user.as_str(), startup.session.as_deref()), ("r1", Some("s1")));
        let settings = [("search_path", "shop"), ("timezone", "UTC")];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(startup.settings, SettingValues::from(settings));
        for wrong in
            ["client_encoding\0LATIN1\0\0", "replication\0true\0\0", "options\0-x\0\0", "a"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #![proptest_config(crate::proptest_config(300))]

        #[test]
        fn any_startup_message_is_parsed_or_refused(bytes in vec(any::<u8>(), 0..60)) {
            let _ = parse_startup(&mut BodyReader(bytes.into()));
        }
    }

    #[test]
    fn a_parameter_overrides_later_options_and_replication_may_be_off() {
        let settings = |text| parse(text).unwrap().settings;
        assert_eq!(
            settings("timezone\0UTC\0options\0-c timezone=CET\0replication\0false\0\0"),
            settings("timezone\0UTC\0\0")
        );
    }
}

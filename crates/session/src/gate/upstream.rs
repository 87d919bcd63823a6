//! A connection to the database.

use super::{
    listen::NOTIFICATIONS_MAX,
    operation::{Operation, Outcome, Settings, Stage},
    wire::{Frame, Frames, MESSAGE_BYTES_MAX, Parts, put, put_text},
};
use bytes::{BufMut as _, Bytes, BytesMut};
use postgres_protocol::{
    IsNull,
    authentication::{
        md5_hash,
        sasl::{ChannelBinding, ScramSha256},
    },
    message::frontend,
};
use std::{
    collections::{BTreeMap, HashMap},
    fmt, io,
    path::Path,
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf},
    net::{TcpStream, UnixStream},
    time::timeout,
};

/// How long the database may take to let the gate in.
const CONNECT_MAX: Duration = Duration::from_secs(15);

/// Asks when the server was started.
const STARTED: &str =
    "SELECT extract(epoch FROM pg_catalog.pg_postmaster_start_time())::numeric(20, 3)::text";

/// How many statements a connection keeps prepared.
const STATEMENTS_MAX: usize = 200;

/// The longest result that is kept for the replicas, in bytes.
const RESULT_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// Where the database is, and who the gate is there.
#[derive(Clone, Eq, PartialEq)]
pub struct Database {
    host: String,
    port: u16,
    user: String,
    password: Option<String>,
    name: String,
    /// Settings for the server, as `-c name=value`.
    options: String,
}

/// A database's URL cannot be read.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("`{url}` is no database: {reason}")]
pub struct DatabaseUrlError {
    url: String,
    reason: &'static str,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for Database {
    /// Without the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "postgres://{}@{}:{}/{}", self.user, self.host, self.port, self.name)
    }
}

impl Database {
    /// Reads `postgres://USER:PASSWORD@HOST:PORT/NAME`. A host that is a folder, written with `%2F`
    /// or as `?host=/run/postgresql`, holds a Unix socket.
    ///
    /// # Errors
    /// [`DatabaseUrlError`] says what is missing.
    pub fn parse(url: &str) -> Result<Self, DatabaseUrlError> {
        let no = |reason| DatabaseUrlError { url: without_password(url), reason };
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
        let rest = rest.ok_or_else(|| no("it does not begin with postgres://"))?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (server, name) = rest.split_once('/').unwrap_or((rest, ""));
        let (user, address) = server.rsplit_once('@').ok_or_else(|| no("it names no user"))?;
        let (user, password) = match user.split_once(':') {
            Some((user, password)) => (user, Some(decoded(password))),
            None => (user, None),
        };
        let (mut host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (decoded(host), port),
            _ => (decoded(address), "5432"),
        };
        let mut port = port.parse().map_err(|_| no("its port is no number"))?;
        let mut options = String::new();
        for (key, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            match key {
                "options" => options = decoded(value),
                "host" => host = decoded(value),
                "port" => port = value.parse().map_err(|_| no("its port is no number"))?,
                "sslmode" if matches!(value, "disable" | "allow" | "prefer") => {}
                "sslmode" => return Err(no("the gate speaks no TLS to it yet: use a tunnel")),
                _ => {}
            }
        }
        if host.is_empty() {
            "127.0.0.1".clone_into(&mut host);
        }
        let user = decoded(user);
        let name = if name.is_empty() { user.clone() } else { decoded(name) };
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port, user, password, name, options })
    }

    /// The database's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its TCP port; `None` where it listens at a Unix socket.
    #[must_use]
    pub fn tcp_port(&self) -> Option<u16> {
        (!self.host.starts_with('/')).then_some(self.port)
    }
}

fn without_password(url: &str) -> String {
    match (url.split_once("://"), url.rsplit_once('@')) {
        (Some((scheme, rest)), Some((_, address))) => {
            let user = rest.split([':', '@']).next().unwrap_or_default();
            format!("{scheme}://{user}@{address}")
        }
        _ => url.to_owned(),
    }
}

fn decoded(text: &str) -> String {
    let (mut out, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let Some((&first, after)) = rest.split_first() {
        let pair = after.get(..2).and_then(|pair| std::str::from_utf8(pair).ok());
        match pair.and_then(|pair| u8::from_str_radix(pair, 16).ok()) {
            Some(byte) if first == b'%' => {
                out.push(byte);
                rest = &after[2..];
            }
            _ => {
                out.push(first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// By what a connection's statement can be cancelled.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct CancelKey {
    pub(crate) number: i32,
    pub(crate) secret: i32,
}

/// Has the database cancel what runs on a connection.
pub(crate) async fn cancel(database: &Database, key: CancelKey) -> io::Result<()> {
    let cancelled = timeout(CONNECT_MAX, async {
        let mut socket = connect(database).await?;
        let mut out = BytesMut::new();
        frontend::cancel_request(key.number, key.secret, &mut out);
        socket.write_all(&out).await
    });
    cancelled.await.map_err(|_| io::Error::other("it does not answer"))?
}

async fn connect(database: &Database) -> io::Result<Box<dyn Socket>> {
    if database.host.starts_with('/') {
        let path = format!(".s.PGSQL.{}", database.port);
        return Ok(Box::new(UnixStream::connect(Path::new(&database.host).join(path)).await?));
    }
    let socket = TcpStream::connect((database.host.as_str(), database.port)).await?;
    socket.set_nodelay(true)?;
    Ok(Box::new(socket))
}

/// See the module. Where a method fails the connection is of no use any more.
pub(crate) struct Upstream {
    frames: Frames<ReadHalf<Box<dyn Socket>>>,
    socket: WriteHalf<Box<dyn Socket>>,
    out: BytesMut,
    /// What the next statements run under.
    pub(crate) settings: Arc<Settings>,
    /// Whether a rollback would change them.
    has_set_in_transaction: bool,
    /// The names and types of prepared statements, by their texts.
    statements: HashMap<String, (String, Vec<u32>)>,
    /// How many it ever prepared, so that each gets a new name.
    prepared: u64,
    /// Before which change of tables they were prepared.
    pub(crate) schema: u64,
    /// What the server tells of itself and of the settings.
    pub(crate) parameters: BTreeMap<String, String>,
    /// Notifications that came, and that nobody took yet.
    pub(crate) notifications: Vec<Bytes>,
    /// How many groups were put whose answers have to be good, and come first.
    pub(crate) owed: usize,
    /// By what its statements can be cancelled.
    pub(crate) cancel_key: CancelKey,
    /// How the transaction stands.
    pub(crate) status: u8,
    /// When the server was started, in Unix seconds.
    pub(crate) started: String,
}

impl Upstream {
    /// Connects.
    pub(crate) async fn connect(database: &Database) -> io::Result<Self> {
        let connected = timeout(CONNECT_MAX, async {
            let mut it = Self::enter(database).await?;
            it.started = it.text(STARTED).await?.unwrap_or_default();
            Ok(it)
        });
        connected.await.map_err(|_| io::Error::other("it does not answer"))?
    }

    async fn enter(database: &Database) -> io::Result<Self> {
        let socket = connect(database).await?;
        let (read, socket) = tokio::io::split(socket);
        let mut frames = Frames::new(read);
        frames.trust();
        let mut it = Self {
            frames,
            socket,
            out: BytesMut::new(),
            settings: Arc::default(),
            has_set_in_transaction: false,
            statements: HashMap::new(),
            prepared: 0,
            schema: 0,
            parameters: BTreeMap::new(),
            notifications: Vec::new(),
            owed: 0,
            cancel_key: CancelKey::default(),
            status: b'I',
            started: String::new(),
        };
        let start = [
            ("user", database.user.as_str()),
            ("database", &database.name),
            ("application_name", "quorate gate"),
            ("client_encoding", "UTF8"),
        ];
        let options = Some(("options", database.options.as_str())).filter(|it| !it.1.is_empty());
        frontend::startup_message(start.into_iter().chain(options), &mut it.out)?;
        it.send().await?;
        it.authenticate(database).await?;
        loop {
            let frame = it.next().await?;
            match frame.tag() {
                b'K' => {
                    let mut parts = Parts(frame.body());
                    if let (Ok(number), Ok(secret)) = (parts.long(), parts.long()) {
                        it.cancel_key = CancelKey { number, secret };
                    }
                }
                b'Z' => return Ok(it),
                b'E' => return Err(io::Error::other(error_message(&frame.body()))),
                _ => {}
            }
        }
    }

    async fn authenticate(&mut self, database: &Database) -> io::Result<()> {
        let no_password = || io::Error::other("it wants a password, and the URL has none");
        let password = || database.password.as_deref().ok_or_else(no_password);
        let mut scram: Option<ScramSha256> = None;
        loop {
            let frame = self.next().await?;
            if frame.tag() == b'E' {
                return Err(io::Error::other(error_message(&frame.body())));
            }
            let mut parts = Parts(frame.body());
            let kind = parts.long()?;
            match (kind, &mut scram) {
                (0, _) => return Ok(()),
                (3, _) => frontend::password_message(password()?.as_bytes(), &mut self.out)?,
                (5, _) => {
                    let salt = parts.bytes(4)?;
                    let salt = <[u8; 4]>::try_from(&*salt).map_err(io::Error::other)?;
                    let hash = md5_hash(database.user.as_bytes(), password()?.as_bytes(), salt);
                    frontend::password_message(hash.as_bytes(), &mut self.out)?;
                }
                (10, _) => {
                    let binding = ChannelBinding::unsupported();
                    let it = scram.insert(ScramSha256::new(password()?.as_bytes(), binding));
                    let message = it.message();
                    frontend::sasl_initial_response("SCRAM-SHA-256", message, &mut self.out)?;
                }
                (11, Some(it)) => {
                    it.update(&parts.0)?;
                    frontend::sasl_response(it.message(), &mut self.out)?;
                }
                (12, Some(it)) => {
                    it.finish(&parts.0)?;
                    continue;
                }
                _ => return Err(io::Error::other("it wants a way to log in that is not known")),
            }
            self.send().await?;
        }
    }

    /// The next message. Settings may change and notices may come at any time.
    pub(crate) async fn next(&mut self) -> io::Result<Frame> {
        let frame = self.frames.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        if frame.tag() == b'A' {
            if self.notifications.len() >= NOTIFICATIONS_MAX {
                return Err(io::Error::other("too many notifications wait"));
            }
            self.notifications.push(frame.bytes().clone());
        }
        if frame.tag() == b'S' {
            let mut parts = Parts(frame.body());
            if let (Ok(name), Ok(value)) = (parts.text(), parts.text()) {
                self.parameters.insert(name, value);
            }
        }
        Ok(frame)
    }

    /// Whether the server said something unasked, which is mostly that it ends.
    pub(crate) fn is_closed(&mut self) -> bool {
        // A time-out of zero would sleep until the timer's next tick, a millisecond.
        pin!(self.frames.next()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    /// Sends what was put.
    pub(crate) async fn send(&mut self) -> io::Result<()> {
        let sent = self.socket.write_all(&self.out).await;
        self.out.clear();
        sent
    }

    /// Adds a statement without values; its answer is a group of its own.
    pub(crate) fn put_plain(&mut self, sql: &str) -> io::Result<()> {
        frontend::query(sql, &mut self.out)
    }

    /// Adds a statement that has to succeed.
    pub(crate) fn put_certain(&mut self, sql: &str) -> io::Result<()> {
        self.owed += 1;
        self.put_plain(sql)
    }

    /// Adds what gives the connection these settings.
    pub(crate) fn put_settings(&mut self, settings: &Arc<Settings>) -> io::Result<()> {
        if self.settings == *settings {
            return Ok(());
        }
        if self.status == b'I' {
            // `RESET ALL` leaves out who the user is.
            self.put_certain("RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL")?;
            self.settings = Arc::default();
        } else {
            self.has_set_in_transaction = true;
        }
        let before = Arc::clone(&self.settings);
        let dropped = before.keys().filter(|name| !settings.contains_key(*name));
        for name in dropped.chain(settings.keys()) {
            if before.get(name) != settings.get(name) {
                self.owed += 1;
                self.put_set_config(name, settings.get(name).map(String::as_str))?;
            }
        }
        self.settings = Arc::clone(settings);
        Ok(())
    }

    /// Has the next user set everything anew: nobody has a setting without a name.
    pub(crate) fn forget_settings(&mut self) {
        self.settings = Arc::new(Settings::from([(String::new(), String::new())]));
    }

    /// Sends what was put, and reads the answers that have to be good.
    pub(crate) async fn send_certain(&mut self) -> io::Result<()> {
        self.send().await?;
        for _ in 0..std::mem::take(&mut self.owed) {
            self.read_text().await?;
        }
        Ok(())
    }

    /// Adds a change of one setting, whatever its name and its value hold.
    pub(crate) fn put_set_config(&mut self, name: &str, value: Option<&str>) -> io::Result<()> {
        frontend::parse(
            "",
            "SELECT pg_catalog.set_config($1, $2, false)",
            [25, 25],
            &mut self.out,
        )?;
        let values = [Some(name), value];
        self.put_bind("", &values.map(|it| (0, it.map(str::as_bytes))), &[])?;
        self.put_execute()
    }

    fn put_execute(&mut self) -> io::Result<()> {
        frontend::describe(b'P', "", &mut self.out)?;
        frontend::execute("", 0, &mut self.out)?;
        frontend::sync(&mut self.out);
        Ok(())
    }

    fn put_bind(
        &mut self,
        statement: &str,
        values: &[(i16, Option<&[u8]>)],
        formats: &[i16],
    ) -> io::Result<()> {
        let write = |(_, value): &(i16, Option<&[u8]>), out: &mut BytesMut| {
            Ok(match value {
                Some(value) => {
                    out.put_slice(value);
                    IsNull::No
                }
                None => IsNull::Yes,
            })
        };
        let kinds = values.iter().map(|(format, _)| *format);
        let formats = formats.iter().copied();
        let bound = frontend::bind("", statement, kinds, values, write, formats, &mut self.out);
        bound.map_err(|_| io::Error::other("a value is too long"))
    }

    /// Adds an operation; its answer is one group, which begins at this stage.
    pub(crate) fn put_operation(&mut self, operation: &Operation) -> io::Result<Stage> {
        let (name, stage) = self.prepared(operation)?;
        let values = operation.values.iter();
        let values: Vec<_> = values.map(|it| (it.format, it.bytes.as_deref())).collect();
        self.put_bind(&name, &values, &operation.formats)?;
        self.put_execute()?;
        Ok(stage)
    }

    /// The name of its prepared statement. Texts without values are mostly asked for once.
    fn prepared(&mut self, operation: &Operation) -> io::Result<(String, Stage)> {
        let Operation { sql, types, values, .. } = operation;
        let known = self.statements.get(sql);
        let mut name = String::new();
        match known {
            Some((name, known)) if known == types => return Ok((name.clone(), Stage::Bind)),
            None if !values.is_empty() => {
                if self.statements.len() == STATEMENTS_MAX {
                    self.forget_statements()?;
                }
                self.prepared += 1;
                name = format!("q{}", self.prepared);
                self.statements.insert(sql.clone(), (name.clone(), types.clone()));
            }
            _ => {}
        }
        frontend::parse(&name, sql, types.iter().copied(), &mut self.out)?;
        Ok((name, Stage::Parse))
    }

    /// Closes all prepared statements, without an answer of its own.
    pub(crate) fn forget_statements(&mut self) -> io::Result<()> {
        for (name, _) in std::mem::take(&mut self.statements).into_values() {
            frontend::close(b'S', &name, &mut self.out)?;
        }
        Ok(())
    }

    /// Reads the answer to an operation.
    pub(crate) async fn outcome_of(
        &mut self,
        operation: &Operation,
        from: Stage,
    ) -> io::Result<Outcome> {
        let outcome = self.outcome(from).await?;
        // It was not prepared, or a migration may have changed its tables since.
        if matches!(outcome.stage, Stage::Parse | Stage::Bind)
            && let Some((name, _)) = self.statements.remove(&operation.sql)
        {
            frontend::close(b'S', &name, &mut self.out)?;
        }
        Ok(outcome)
    }

    /// Reads the answer to one group.
    pub(crate) async fn outcome(&mut self, from: Stage) -> io::Result<Outcome> {
        let (mut rows, mut notices) = (BytesMut::new(), BytesMut::new());
        let (mut columns, mut end, mut stage) = (None, Bytes::new(), from);
        let mut is_too_long = false;
        loop {
            let frame = match self.next().await {
                // It said why it went.
                Err(_) if !end.is_empty() => {
                    return Err(io::Error::other(error_message(&end.slice(5..))));
                }
                frame => frame?,
            };
            match frame.tag() {
                b'1' => stage = Stage::Bind,
                b'2' => stage = Stage::Execute,
                b'T' => columns = Some(frame.bytes().clone()),
                b'D' if rows.len() + frame.bytes().len() > RESULT_BYTES_MAX => is_too_long = true,
                b'D' => rows.extend_from_slice(frame.bytes()),
                b'C' | b'I' => (end, stage) = (frame.bytes().clone(), Stage::Done),
                b'E' if stage == Stage::Done => {
                    (end, stage) = (frame.bytes().clone(), Stage::Execute)
                }
                b'E' => end = frame.bytes().clone(),
                b'N' | b'S' => notices.extend_from_slice(frame.bytes()),
                b'G' => {
                    frontend::copy_fail("COPY is not possible through the gate", &mut self.out)?;
                    self.send().await?;
                }
                b'Z' => {
                    self.status = frame.body().first().copied().unwrap_or(b'I');
                    if self.status == b'I' && std::mem::take(&mut self.has_set_in_transaction) {
                        self.forget_settings();
                    }
                    break;
                }
                _ => {}
            }
        }
        if is_too_long {
            let reason =
                format!("the result is longer than {RESULT_BYTES_MAX} bytes: ask for less");
            (end, stage) = (error("ERROR", "54000", &reason, None), Stage::Execute);
            rows.clear();
        }
        let (rows, notices) = (rows.freeze(), notices.freeze());
        Ok(Outcome { columns, rows, end, notices, stage, status: self.status })
    }

    /// Runs a statement that gives one text, or none.
    pub(crate) async fn text(&mut self, sql: &str) -> io::Result<Option<String>> {
        self.put_plain(sql)?;
        self.send().await?;
        self.read_text().await
    }

    /// Reads the answer to such a statement.
    pub(crate) async fn read_text(&mut self) -> io::Result<Option<String>> {
        let outcome = self.outcome(Stage::Parse).await?;
        if outcome.end.first() == Some(&b'E') {
            return Err(io::Error::other(error_message(&outcome.end.slice(5..))));
        }
        Ok(first_text(&outcome.rows))
    }

    /// What a statement takes and gives: messages for a replica that only asks.
    pub(crate) async fn describe(&mut self, sql: &str, types: &[u32]) -> io::Result<Described> {
        frontend::parse("", sql, types.iter().copied(), &mut self.out)?;
        frontend::describe(b'S', "", &mut self.out)?;
        frontend::sync(&mut self.out);
        self.send().await?;
        let mut described = Described::default();
        loop {
            let frame = self.next().await?;
            match frame.tag() {
                b't' => described.parameters = frame.bytes().clone(),
                b'T' | b'n' => described.columns = frame.bytes().clone(),
                b'E' => described.error = Some(frame.bytes().clone()),
                b'Z' => return Ok(described),
                _ => {}
            }
        }
    }
}

/// See [`Upstream::describe`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Described {
    pub(crate) parameters: Bytes,
    pub(crate) columns: Bytes,
    pub(crate) error: Option<Bytes>,
}

/// The first column of the first row.
pub(crate) fn first_text(rows: &Bytes) -> Option<String> {
    let mut parts = Parts(rows.slice(rows.len().min(7)..));
    let length = usize::try_from(parts.long().ok()?).ok()?;
    String::from_utf8(parts.bytes(length).ok()?.into()).ok()
}

/// A field of an error.
pub(crate) fn error_field(body: &Bytes, field: u8) -> Option<String> {
    let mut parts = Parts(body.clone());
    loop {
        let kind = parts.byte().ok().filter(|&kind| kind != 0)?;
        let text = parts.text().ok()?;
        if kind == field {
            return Some(text);
        }
    }
}

/// What an error says.
pub(crate) fn error_message(body: &Bytes) -> String {
    error_field(body, b'M').unwrap_or_else(|| "it failed without a word".to_owned())
}

/// A message with an error of the gate's own.
pub(crate) fn error(severity: &str, code: &str, message: &str, hint: Option<&str>) -> Bytes {
    let mut out = BytesMut::new();
    put(&mut out, b'E', |out| {
        let fields = [(b'S', severity), (b'V', severity), (b'C', code), (b'M', message)];
        for (field, text) in fields.into_iter().chain(hint.map(|hint| (b'H', hint))) {
            out.put_u8(field);
            put_text(out, text);
        }
        out.put_u8(0);
    });
    out.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_read_from_its_url_and_shown_without_its_password() {
        let it = Database::parse("postgres://me:a%40b@db:6000/shop?sslmode=disable").unwrap();
        assert_eq!((it.password.as_deref(), it.port), (Some("a@b"), 6000));
        assert_eq!(it.to_string(), "postgres://me@db:6000/shop");
        let it = Database::parse("postgresql://me@/shop?host=/run/pg").unwrap();
        assert_eq!((it.host.as_str(), it.port), ("/run/pg", 5432));
        assert_eq!(Database::parse("postgres://me@%2Ftmp").unwrap().name, "me");
        for wrong in
            ["shop", "postgres://db/shop", "postgres://me@db:x/", "postgres://a@b?sslmode=require"]
        {
            assert!(Database::parse(wrong).is_err(), "{wrong}");
        }
        let error = Database::parse("mysql://me:secret@db/shop").unwrap_err().to_string();
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn an_error_of_our_own_can_be_read() {
        let made = error("ERROR", "0A000", "no", Some("yes"));
        assert_eq!(error_field(&made.slice(5..), b'H').as_deref(), Some("yes"));
        assert_eq!(error_message(&made.slice(5..)), "no");
    }
}

//! A connection to the database.
//!
//! The gate's internal statements use the extended protocol and a separate portal, so they do not
//! disturb the program's unnamed portal.

use super::{
    Database,
    settings::{SettingValues, Settings},
};
use crate::gate::{
    run::transaction::MODES,
    vote::operation::{Action, Batch, Outcome, Phase, Sql},
    wire::{
        BodyReader, Frame, Malformed, RESULT_BYTES_MAX, Reader, Value, Writer, error_message,
        is_fatal, put, put_text, put_value, split,
    },
};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use postgres_protocol::{
    authentication::{
        md5_hash,
        sasl::{ChannelBinding, ScramSha256},
    },
    message::frontend,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep, timeout},
};

/// How long connecting to the database may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a cancel request is repeated: one that comes too early is lost.
const CANCEL_PERIOD: Duration = Duration::from_millis(200);

/// The portal of the gate's internal statements.
const PORTAL: &str = "quorate";

const SERVER_INFO: &str = "SELECT extract(epoch FROM pg_catalog.pg_postmaster_start_time())\
    ::numeric(20, 3)::text, pg_catalog.current_setting('role'), \
    pg_catalog.current_setting('idle_in_transaction_session_timeout'), \
    pg_catalog.current_setting($1), pg_catalog.current_setting($2), pg_catalog.current_setting($3)";

/// `RESET ALL` does not reset the user or the role.
pub(crate) const RESET_SETTINGS: &str = "RESET ALL; RESET SESSION AUTHORIZATION; RESET ROLE";

/// The rest of `DISCARD ALL`, except for the plans of triggers and functions, which hold no state.
const RESET_REST: &str = "CLOSE ALL; DEALLOCATE ALL; UNLISTEN *; DISCARD TEMP; \
    DISCARD SEQUENCES; SELECT pg_catalog.pg_advisory_unlock_all()";

/// The key with which a connection's statement can be cancelled.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct CancelKey {
    pub(crate) process_id: i32,
    pub(crate) secret: i32,
}

impl CancelKey {
    pub(crate) fn read(reader: &mut BodyReader) -> Result<Self, Malformed> {
        Ok(Self { process_id: reader.read_i32()?, secret: reader.read_i32()? })
    }
}

/// Asks the database to cancel a connection's statement, and waits until it has sent the signal.
pub(crate) async fn cancel(database: &Database, key: CancelKey) -> io::Result<()> {
    let cancelled = timeout(CONNECT_TIMEOUT, async {
        let mut socket = database.connect().await?;
        let mut out = BytesMut::new();
        frontend::cancel_request(key.process_id, key.secret, &mut out);
        socket.write_all(&out).await?;
        socket.flush().await?;
        let _ = socket.read_u8().await;
        Ok(())
    });
    cancelled.await.map_err(|_| io::Error::other("it does not answer"))?
}

/// Formats names as a PostgreSQL array.
pub(crate) fn array_literal(names: &BTreeSet<String>) -> String {
    let quoted = |it: &String| format!("\"{}\"", it.replace('\\', "\\\\").replace('"', "\\\""));
    format!("{{{}}}", names.iter().map(quoted).collect::<Vec<_>>().join(","))
}

/// The ErrorResponse with which the database refused a connection.
#[derive(Debug, thiserror::Error)]
#[error("{}", error_message(&.0.body()))]
pub(crate) struct ConnectionRefusal(pub(crate) Frame);

/// A connection to the database. It is unusable after an I/O error.
pub(crate) struct Upstream {
    pub(crate) database: Arc<Database>,
    frames: Reader,
    socket: Writer,
    pub(crate) out: BytesMut,
    /// The settings that it has when no transaction is open.
    pub(crate) settings: Arc<Settings>,
    /// The parameters that the server has reported.
    pub(crate) parameters: BTreeMap<String, String>,
    /// How many replies to a reset are still to be read.
    pending_resets: usize,
    pub(crate) cancel_key: CancelKey,
    pub(crate) status: u8,
    pub(crate) phase: Phase,
    /// Whether an error occurred, so that PostgreSQL skips all messages until Sync.
    pub(crate) has_failed: bool,
    /// Whether `settings` may list custom settings that were never defined on this connection.
    pub(crate) may_lack_settings: bool,
    /// Whether it has state that a reset cannot remove, so that the pool must close it.
    pub(crate) must_discard: bool,
    /// The server's start time, in Unix seconds.
    pub(crate) server_start: String,
    /// Its initial role, and its default transaction modes.
    pub(crate) role: String,
    pub(crate) modes: SettingValues,
}

impl Upstream {
    /// Connects without settings.
    pub(crate) async fn connect(database: &Database) -> io::Result<Self> {
        Self::connect_with(database, &SettingValues::new()).await
    }

    pub(crate) async fn connect_with(
        database: &Database,
        startup: &SettingValues,
    ) -> io::Result<Self> {
        let connected = timeout(CONNECT_TIMEOUT, async {
            let mut it = Self::log_in(database, startup).await?;
            let row = it.query(SERVER_INFO, &MODES.map(Some)).await?.pop().unwrap_or_default();
            let [server_start, role, idle, modes @ ..]: [String; 6] =
                row.try_into().unwrap_or_default();
            (it.server_start, it.role) = (server_start, role);
            it.modes = MODES.map(str::to_owned).into_iter().zip(modes).collect();
            it.modes.insert(super::settings::IDLE_TIMEOUT.to_owned(), idle);
            Ok(it)
        });
        connected.await.map_err(|_| io::Error::other("it does not answer"))?
    }

    /// Logs in without running a query.
    pub(crate) async fn log_in(database: &Database, startup: &SettingValues) -> io::Result<Self> {
        let (mut frames, socket) = split(database.connect().await?);
        frames.bytes_max = RESULT_BYTES_MAX;
        let mut it = Self {
            database: Arc::new(database.clone()),
            frames,
            socket,
            out: BytesMut::new(),
            settings: Arc::new(Settings { startup: startup.clone(), ..Settings::default() }),
            parameters: BTreeMap::new(),
            pending_resets: 0,
            cancel_key: CancelKey::default(),
            status: b'I',
            phase: Phase::Ready,
            has_failed: false,
            may_lack_settings: false,
            must_discard: false,
            server_start: String::new(),
            role: String::new(),
            modes: SettingValues::new(),
        };
        let fixed = [
            ("user", database.user.as_str()),
            ("database", database.name()),
            ("options", &database.options),
            ("client_encoding", "UTF8"),
        ];
        let requested = startup.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        frontend::startup_message(requested.chain(fixed), &mut it.out)?;
        it.send().await?;
        it.authenticate(database).await?;
        loop {
            let frame = it.next().await?;
            match frame.tag() {
                b'K' => it.cancel_key = CancelKey::read(&mut BodyReader(frame.body()))?,
                b'Z' => return Ok(it),
                b'E' => return Err(io::Error::other(ConnectionRefusal(frame))),
                _ => {}
            }
        }
    }

    async fn authenticate(&mut self, database: &Database) -> io::Result<()> {
        let no_password = || io::Error::other("it requires a password, but the URL has none");
        let password = || database.password.as_deref().ok_or_else(no_password);
        let mut scram: Option<ScramSha256> = None;
        loop {
            let frame = self.next().await?;
            if frame.tag() == b'E' {
                return Err(io::Error::other(error_message(&frame.body())));
            }
            let mut parts = BodyReader(frame.body());
            let kind = parts.read_i32()?;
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
                _ => return Err(io::Error::other("its authentication method is not supported")),
            }
            self.send().await?;
        }
    }

    /// Reads the next message. Settings may change and notices may come at any time.
    pub(crate) async fn next(&mut self) -> io::Result<Frame> {
        let closed = || io::Error::other("it closed the connection");
        let frame = self.frames.next().await?.ok_or_else(closed)?;
        match frame.tag() {
            b'S' => {
                let mut parts = BodyReader(frame.body());
                self.parameters.insert(parts.text()?, parts.text()?);
            }
            b'Z' => (self.status, self.phase) = (BodyReader(frame.body()).byte()?, Phase::Ready),
            _ => {}
        }
        Ok(frame)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.status == b'I' && self.phase == Phase::Ready
    }

    /// Whether the server closed the connection, or announced that with an unexpected message.
    pub(crate) fn is_closed(&mut self) -> bool {
        loop {
            match pin!(self.frames.next()).poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Pending => return false,
                Poll::Ready(Ok(Some(frame))) if frame.tag() == b'A' => {}
                Poll::Ready(_) => return true,
            }
        }
    }

    /// Sends the output. Reads meanwhile, since the server may be blocked on writing.
    pub(crate) async fn send(&mut self) -> io::Result<()> {
        while !self.out.is_empty() {
            tokio::select! {
                biased;
                written = self.socket.write(&self.out) => match written? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    written => self.out.advance(written),
                },
                filled = self.frames.fill() => filled?,
            }
        }
        self.socket.flush().await
    }

    /// Closes the socket, which ends the transaction.
    pub(crate) fn close(&mut self) {
        (self.must_discard, self.status, self.phase) = (true, b'I', Phase::Ready);
        (self.frames, self.socket) = split(Box::new(tokio::io::empty()));
    }

    /// Starts to reset the connection; [`Self::finish_reset`] reads the replies.
    pub(crate) async fn reset(&mut self) -> io::Result<()> {
        let rollback = (self.status != b'I').then_some("ROLLBACK");
        for sql in rollback.into_iter().chain([RESET_SETTINGS, RESET_REST]) {
            frontend::query(sql, &mut self.out)?;
            self.pending_resets += 1;
        }
        if !self.settings.values.is_empty() {
            Arc::make_mut(&mut self.settings).values.clear();
        }
        self.send().await
    }

    pub(crate) async fn finish_reset(&mut self) -> io::Result<()> {
        for _ in 0..std::mem::take(&mut self.pending_resets) {
            self.rows().await?;
        }
        Ok(())
    }

    /// Adds an internal statement to the output.
    pub(crate) fn put_internal(&mut self, sql: &str, values: &[Option<&str>]) -> io::Result<()> {
        let value =
            |it: &Option<&str>| Value { format: 0, bytes: it.map(|it| it.to_owned().into()) };
        frontend::close(b'P', PORTAL, &mut self.out)?;
        frontend::parse("", sql, [], &mut self.out)?;
        put_bind(&mut self.out, PORTAL, "", &values.iter().map(value).collect::<Vec<_>>(), &[]);
        frontend::execute(PORTAL, 0, &mut self.out)?;
        frontend::close(b'P', PORTAL, &mut self.out)
    }

    /// Runs internal statements, and ignores their rows.
    pub(crate) async fn execute(&mut self, statements: &[&str]) -> io::Result<()> {
        statements.iter().try_for_each(|sql| self.put_internal(sql, &[]))?;
        self.sync().await.map(drop)
    }

    pub(crate) async fn query(
        &mut self,
        sql: &str,
        values: &[Option<&str>],
    ) -> io::Result<Vec<Vec<String>>> {
        self.put_internal(sql, values)?;
        self.sync().await
    }

    /// Sends the output with a Sync, and returns the rows.
    pub(crate) async fn sync(&mut self) -> io::Result<Vec<Vec<String>>> {
        frontend::sync(&mut self.out);
        self.send().await?;
        self.rows().await
    }

    /// Runs a simple query, and returns its first value, if any.
    pub(crate) async fn query_text(&mut self, sql: &str) -> io::Result<Option<String>> {
        frontend::query(sql, &mut self.out)?;
        self.send().await?;
        Ok(self.rows().await?.into_iter().flatten().next())
    }

    /// Reads rows until ReadyForQuery; NULL is an empty text. An error of the database has the
    /// kind `InvalidInput`, and leaves the connection usable.
    pub(crate) async fn rows(&mut self) -> io::Result<Vec<Vec<String>>> {
        let (mut rows, mut failed) = (Vec::new(), None);
        loop {
            let frame =
                self.next().await.map_err(|it| failed.take().map_or(it, io::Error::other))?;
            match frame.tag() {
                b'D' => rows.push(row_texts(&frame)?),
                b'E' => failed = Some(error_message(&frame.body())),
                b'Z' => break,
                _ => {}
            }
        }
        failed.map_or(Ok(rows), |it| Err(io::Error::new(io::ErrorKind::InvalidInput, it)))
    }

    /// Adds a batch to the output.
    pub(crate) fn put_batch(&mut self, batch: &Batch) -> io::Result<()> {
        let out = &mut self.out;
        let prepare = |sql: &Sql, out: &mut BytesMut| {
            let types = sql.inferred.as_ref().unwrap_or(&sql.types);
            frontend::parse("", &sql.text, types.iter().copied(), out)?;
            frontend::describe(b'S', "", out)
        };
        for action in &batch.0 {
            match action {
                Action::Query(sql) => frontend::query(&sql.text, out)?,
                Action::Prepare(sql) => prepare(sql, out)?,
                Action::Bind { portal, sql, values, formats } => {
                    prepare(sql, out)?;
                    put_bind(out, portal, "", values, formats);
                    frontend::describe(b'P', portal, out)?;
                }
                Action::Describe(portal) => frontend::describe(b'P', portal, out)?,
                Action::Execute { portal, rows, .. } => frontend::execute(portal, *rows, out)?,
                Action::Close(portal) => frontend::close(b'P', portal, out)?,
                Action::Define(name) => {
                    frontend::close(b'S', name, out)?;
                    frontend::parse(name, "", [], out)?;
                }
                Action::Fail => frontend::parse("", "refused by the gate", [], out)?,
                Action::Sync => frontend::sync(out),
                Action::Copy { data, end } => {
                    if !data.is_empty() {
                        put(out, b'd', |out| out.extend_from_slice(data));
                    }
                    out.extend_from_slice(end.as_deref().unwrap_or_default());
                }
            }
        }
        if !batch.is_synced() {
            put(out, b'H', |_| {});
        }
        Ok(())
    }

    /// Runs a batch, and cancels it once `interrupt` is ready.
    pub(crate) async fn run(
        &mut self,
        batch: &Arc<Batch>,
        interrupt: impl Future<Output = ()>,
    ) -> io::Result<Outcome> {
        self.put_batch(batch)?;
        self.complete(batch, interrupt).await
    }

    /// Runs a batch that ends with Sync. A result that is too long is dropped, so that the
    /// connection stays usable.
    pub(crate) async fn run_bounded(
        &mut self,
        batch: &Arc<Batch>,
        interrupt: impl Future<Output = ()>,
    ) -> io::Result<Option<Outcome>> {
        match self.run(batch, interrupt).await {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                cancel(&self.database, self.cancel_key).await?;
                while self.frames.skip().await? != b'Z' {}
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Sends the output, and reads the replies to this batch.
    pub(crate) async fn complete(
        &mut self,
        batch: &Arc<Batch>,
        interrupt: impl Future<Output = ()>,
    ) -> io::Result<Outcome> {
        let (database, key) = (Arc::clone(&self.database), self.cancel_key);
        let mut reading = pin!(async {
            self.send().await?;
            self.read_outcome(batch).await
        });
        tokio::select! {
            biased;
            outcome = &mut reading => return outcome,
            () = interrupt => {}
        }
        loop {
            // No cancel request is in flight after this, so none can hit a later statement.
            cancel(&database, key).await?;
            tokio::select! {
                outcome = &mut reading => return outcome,
                () = sleep(CANCEL_PERIOD) => {}
            }
        }
    }

    async fn read_outcome(&mut self, batch: &Arc<Batch>) -> io::Result<Outcome> {
        let mut outcome = Outcome { batch: Arc::clone(batch), ..Outcome::default() };
        let mut bytes_left = RESULT_BYTES_MAX;
        let actions = batch.0.iter();
        let replies = actions.flat_map(|it| it.reply_end_tags().iter().map(move |ends| (it, ends)));
        for (action, &ends) in replies.collect::<Vec<_>>() {
            let is_simple = self.phase == Phase::Copying { is_simple: true };
            let ends = if is_simple { b"ZG" } else { ends };
            if outcome.failed.is_some() && ends != b"Z" {
                if matches!(action, Action::Query(_)) {
                    return Err(io::Error::other("it skipped a query"));
                }
                outcome.parts.push(Bytes::new());
                continue;
            }
            self.phase = Phase::Unsynced;
            let (part, has_failed) = self.read_reply(ends, &mut bytes_left).await?;
            outcome.failed = outcome.failed.or(has_failed.then_some(outcome.parts.len()));
            outcome.parts.push(part);
        }
        self.has_failed = outcome.failed.is_some() && self.phase == Phase::Unsynced;
        (outcome.status, outcome.phase) = (self.status, self.phase);
        Ok(outcome)
    }

    /// Reads one reply. Also returns whether it has an error.
    async fn read_reply(
        &mut self,
        ends: &[u8],
        bytes_left: &mut usize,
    ) -> io::Result<(Bytes, bool)> {
        let (mut part, mut failed) = (BytesMut::new(), None);
        let ends_with_ready = ends.contains(&b'Z');
        loop {
            let frame = match self.next().await {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(io::Error::new(io::ErrorKind::FileTooLarge, error));
                }
                Err(error) => return Err(failed.map_or(error, io::Error::other)),
                // Drop notifications: the program gets them through a dedicated connection.
                Ok(frame) if frame.tag() == b'A' => continue,
                Ok(frame) => frame,
            };
            // Never fail on ReadyForQuery: the caller that drops a long result still waits for it.
            let bytes = if frame.tag() == b'Z' { 0 } else { frame.bytes().len() };
            *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| {
                let reason = format!("the result is longer than {RESULT_BYTES_MAX} bytes");
                io::Error::new(io::ErrorKind::FileTooLarge, reason)
            })?;
            part.extend_from_slice(frame.bytes());
            match frame.tag() {
                b'E' if is_fatal(&frame) => {
                    return Err(io::Error::other(error_message(&frame.body())));
                }
                b'E' if !ends_with_ready => return Ok((part.freeze(), true)),
                b'E' => failed = Some(error_message(&frame.body())),
                b'G' => self.phase = Phase::Copying { is_simple: ends_with_ready },
                _ => {}
            }
            if ends.contains(&frame.tag()) {
                return Ok((part.freeze(), failed.is_some()));
            }
        }
    }
}

/// Returns the values of a row as texts.
pub(crate) fn row_texts(row: &Frame) -> io::Result<Vec<String>> {
    let values = BodyReader(row.body()).list(BodyReader::value)?.into_iter();
    Ok(values.map(|it| String::from_utf8_lossy(&it.unwrap_or_default()).into_owned()).collect())
}

pub(crate) fn put_bind(
    out: &mut BytesMut,
    portal: &str,
    statement: &str,
    values: &[Value],
    formats: &[i16],
) {
    let count = |length: usize| u16::try_from(length).unwrap_or(u16::MAX);
    put(out, b'B', |out| {
        put_text(out, portal);
        put_text(out, statement);
        out.put_u16(count(values.len()));
        values.iter().for_each(|it| out.put_i16(it.format));
        out.put_u16(count(values.len()));
        values.iter().for_each(|it| put_value(out, it.bytes.as_deref()));
        out.put_u16(count(formats.len()));
        formats.iter().for_each(|it| out.put_i16(*it));
    });
}

//! The relay next to an instance, through which its program reaches the gate.
//!
//! The program connects without TLS on its own machine. The relay uses TLS to the gate if the URL
//! asks for it, and signs the program's statements if the gate asks for that. So both work with
//! every driver, and the program never has the instance's key.
//!
//! A worker serves one request at a time, so its relay also tells the gate which one that is.
//! Every relay tells its sidecar which retries the gate has refused.

use super::signed::{CopyChunks, SIGNED, vote_digest};
use crate::{
    BoxFuture, RefusedRetries,
    auth::{InstanceKey, hex},
    gate::{
        database::Database,
        driver::handshake::{GSS, SSL, named_request},
        sql::{Effect, Script, truncate_name},
        vote::operation::{LoggedStatement, display_values, logged_chunk},
        wire::{
            BodyReader, Frame, FrameReader, PgMessage, REFUSED_RETRY, REQUEST, RESULT_BYTES_MAX,
            SIGNATURE, Value, error, is_fatal, put, put_text,
        },
    },
    listener::serve_connections,
};
use bytes::{BufMut as _, BytesMut};
use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

/// How many connections are served, and how many statements each may keep.
const CONNECTIONS_MAX: usize = 500;
const STATEMENTS_MAX: usize = 20_000;

/// How long the program and the gate may take to start a connection.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Forwards a program's connections to the gate.
pub struct Relay {
    listener: TcpListener,
    shared: Arc<(Database, Option<InstanceKey>)>,
    request: Option<watch::Receiver<String>>,
    refused_retries: RefusedRetries,
}

impl Relay {
    /// Checks the certificates that the gate's URL names, and listens on `listen`.
    pub async fn open(
        listen: SocketAddr,
        gate: Database,
        key: Option<InstanceKey>,
    ) -> io::Result<Self> {
        gate.check_tls()?;
        Ok(Self {
            listener: TcpListener::bind(listen).await?,
            shared: Arc::new((gate, key)),
            request: None,
            refused_retries: RefusedRetries::default(),
        })
    }

    /// Gives every statement the name that this channel has when the statement arrives.
    #[must_use]
    pub fn naming(self, request: watch::Receiver<String>) -> Self {
        Self { request: Some(request), ..self }
    }

    /// Notes the refused retries in the list of a sidecar.
    #[must_use]
    pub fn noting(self, refused_retries: RefusedRetries) -> Self {
        Self { refused_retries, ..self }
    }

    /// Returns the database URL for the program.
    pub fn url(&self) -> io::Result<String> {
        let ((user, password), name) = (self.shared.0.login(), self.shared.0.name());
        Ok(format!("postgres://{user}:{password}@{}/{name}", self.listener.local_addr()?))
    }

    /// Serves the program until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let serve = |socket| {
                let (shared, request) = (Arc::clone(&self.shared), self.request.clone());
                let refused = self.refused_retries.clone();
                async move { relay(socket, &shared.0, shared.1.as_ref(), request, refused).await }
            };
            serve_connections(self.listener, CONNECTIONS_MAX, serve).await;
        })
    }
}

async fn relay(
    socket: TcpStream,
    gate: &Database,
    key: Option<&InstanceKey>,
    naming: Option<watch::Receiver<String>>,
    refused_retries: RefusedRetries,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (read, mut program) = socket.into_split();
    let mut from_program = FrameReader::new(read);
    let started = timeout(STARTUP_TIMEOUT, async {
        loop {
            let first = from_program.first().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            if !matches!(BodyReader(first.clone()).read_i32()?, SSL | GSS) {
                return Ok::<_, io::Error>((first, gate.connect().await?));
            }
            program.write_all(b"N").await?;
        }
    });
    let (first, socket) = match started.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(started) => started,
        Err(reason) => {
            let message = format!("the gate at {gate}: {reason}");
            return program.write_all(&error("FATAL", "08006", &message, "")).await;
        }
    };
    let (read, mut socket) = tokio::io::split(socket);
    let length = u32::try_from(first.len() + 4).unwrap_or(0).to_be_bytes();
    socket.write_all(&[&length[..], &first].concat()).await?;
    socket.flush().await?;
    let (request, nonce) = (named_request(&first), u128::from_be_bytes(crate::random()?));
    let mut signer =
        Signer { key, request, nonce, statements: HashMap::new(), chunks: CopyChunks::default() };
    let must_sign = AtomicBool::new(false);
    let mut is_in_batch = false;
    let has_said_goodbye = AtomicBool::new(false);
    tokio::select! {
        biased;
        _ = forward(FrameReader::new(read), &mut program, |frame, _out| {
            if frame.tag() == b'S' && frame.body().starts_with(SIGNED.as_bytes()) {
                must_sign.store(true, Ordering::Relaxed);
            }
            has_said_goodbye.fetch_or(is_fatal(frame), Ordering::Relaxed);
            if let Some(request) = refused_retry(frame) {
                refused_retries.note(request);
            }
        }) => {}
        sent = forward(from_program, socket, |frame, out| {
            has_said_goodbye.fetch_or(frame.tag() == b'X', Ordering::Relaxed);
            let is_statement = matches!(frame.tag(), b'Q' | b'P' | b'B' | b'D' | b'E');
            if let Some(name) = naming.as_ref().filter(|_| is_statement && !is_in_batch) {
                signer.rename(&name.borrow(), out);
            }
            is_in_batch = (is_in_batch || is_statement) && !matches!(frame.tag(), b'Q' | b'S');
            if must_sign.load(Ordering::Relaxed) {
                signer.sign(frame, out);
            }
        }) => return sent,
    }
    if has_said_goodbye.into_inner() {
        return Ok(());
    }
    // PostgreSQL too says why it closes a connection. Spring takes a bare end of file for that of
    // its HTTP client, and answers the failed request with 200.
    program.write_all(&error("FATAL", "08006", "the connection to the gate broke", "")).await
}

/// Returns the request that this message of the gate names as a refused retry.
fn refused_retry(frame: &Frame) -> Option<String> {
    let mut body = BodyReader(frame.body());
    if frame.tag() == b'S' && body.text().ok()? == REFUSED_RETRY { body.text().ok() } else { None }
}

/// Forwards messages. `before` may write something ahead of each.
async fn forward(
    mut from: FrameReader<impl AsyncRead + Unpin>,
    mut to: impl AsyncWrite + Unpin,
    mut before: impl FnMut(&Frame, &mut BytesMut),
) -> io::Result<()> {
    from.bytes_max = RESULT_BYTES_MAX;
    let mut out = BytesMut::new();
    while let Some(frame) = from.next().await? {
        before(&frame, &mut out);
        out.extend_from_slice(frame.bytes());
        if !from.has_next() {
            to.write_all(&out.split()).await?;
            to.flush().await?;
        }
    }
    Ok(())
}

/// Tracks a connection's messages, to know each statement's text and request.
struct Signer<'a> {
    key: Option<&'a InstanceKey>,
    request: String,
    nonce: u128,
    statements: HashMap<String, (Arc<Script>, Vec<u32>)>,
    chunks: CopyChunks,
}

impl Signer<'_> {
    fn rename(&mut self, request: &str, out: &mut BytesMut) {
        if self.request != request {
            request.clone_into(&mut self.request);
            put(out, REQUEST, |out| put_text(out, request));
        }
    }

    fn sign(&mut self, frame: &Frame, out: &mut BytesMut) {
        match PgMessage::parse(frame) {
            Ok(PgMessage::Query(text)) => self.sign_sql(&Script::parse(&text), &[], &[], out),
            Ok(PgMessage::Parse { name, sql, types }) => {
                let script = Script::parse(&sql);
                if let Some(request) = script.request(&[]).filter(|_| !script.sets) {
                    self.request = request;
                }
                if self.statements.len() < STATEMENTS_MAX {
                    self.statements.insert(truncate_name(&name).into(), (script.into(), types));
                }
            }
            Ok(PgMessage::Bind { statement, values, .. }) => {
                let prepared = self.statements.get(truncate_name(&statement)).cloned();
                if let Some((script, types)) = prepared {
                    self.sign_sql(&script, &types, &values, out);
                }
            }
            Ok(PgMessage::Close { kind: b'S', name }) => {
                drop(self.statements.remove(truncate_name(&name)))
            }
            Ok(PgMessage::CopyData(data)) => {
                self.chunks.add(&data);
                while let Some(data) = self.chunks.next() {
                    self.put_signature(&logged_chunk(&data), out);
                }
            }
            Ok(PgMessage::CopyEnd(_)) => {
                let data = self.chunks.rest();
                self.put_signature(&logged_chunk(&data), out);
            }
            _ => {}
        }
    }

    fn sign_sql(&mut self, script: &Script, types: &[u32], values: &[Value], out: &mut BytesMut) {
        if let Some(request) = script.request(values) {
            self.request = request;
        }
        for statement in &script.statements {
            if let Effect::Deallocate(Some(name)) = &statement.effect {
                self.statements.remove(name);
            }
        }
        self.put_signature(&(script.text.clone(), display_values(types, values)), out);
    }

    fn put_signature(&mut self, logged: &LoggedStatement, out: &mut BytesMut) {
        let Some(key) = self.key else { return };
        self.nonce = self.nonce.wrapping_add(1);
        let nonce = self.nonce.to_be_bytes();
        let signature = key.sign(&vote_digest(&self.request, &hex(&nonce), logged));
        put(out, SIGNATURE, |out| {
            out.put_slice(&nonce);
            out.put_slice(&signature);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::wire::frames;
    use tokio::io::AsyncReadExt as _;

    /// Returns the program's messages, if the gate closes after each side has sent these bytes.
    async fn received(from_program: &[u8], from_gate: &[u8]) -> Vec<Frame> {
        let gate = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("postgres://r0:a@{}/shop?sslmode=disable", gate.local_addr().unwrap());
        let listen = "127.0.0.1:0".parse().unwrap();
        let relay = Relay::open(listen, Database::parse(&url).unwrap(), None).await.unwrap();
        let mut program = TcpStream::connect(relay.listener.local_addr().unwrap()).await.unwrap();
        tokio::spawn(relay.run());
        let mut sent = [b"\0\0\0\x09\0\x03\0\0\0", from_program].concat();
        program.write_all(&sent).await.unwrap();
        let (mut socket, _) = gate.accept().await.unwrap();
        socket.read_exact(&mut sent).await.unwrap();
        socket.write_all(from_gate).await.unwrap();
        drop(socket);
        let mut received = Vec::new();
        program.read_to_end(&mut received).await.unwrap();
        frames(&received.into()).collect()
    }

    #[tokio::test]
    async fn a_program_learns_once_why_its_connection_ends_unless_it_has_asked_for_that() {
        for from_gate in [&b""[..], &error("FATAL", "QU002", "it deviates", "")] {
            assert!(matches!(&received(b"", from_gate).await[..], [frame] if is_fatal(frame)));
        }
        assert!(received(b"X\0\0\0\x04", b"").await.is_empty());
    }
}

//! The links of sequencers, on which one connection carries both directions.
//!
//! A sequencer dials every replica, and one of the pair dials the other. Unlike a link between
//! replicas, such a link loses no message between [`LinkEvent::Up`] and [`LinkEvent::Down`]: it is
//! closed instead. Each connection has its own [`Outbox`], so a message that was meant for one
//! connection never travels on the next.
//!
//! Both ends send a heartbeat each second, and close a link on which no bytes arrive for
//! [`SILENCE_MAX`]. Messages are encoded and decoded here, so that their owner's thread is free.

mod outbox;

pub(crate) use outbox::Outbox;

use super::{
    BACKOFF, HEARTBEAT, SILENCE_MAX, WRITE_BYTES,
    accept::{Accepted, keep_accepting},
    dial,
    frame::read_more,
    takeovers::Takeovers,
    tls::{Acceptor, Connector, Dialler, code_of},
};
use crate::tasks;
use outbox::Queue;
use quorate_rollup::base::wire::MESSAGE_BYTES_MAX;
use quorate_types::Wire;
use std::{convert::Infallible, future::pending, io, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, split},
    net::TcpListener,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tracing::{debug, info, warn};

/// The bytes that may wait for a replica or come from one: two of the largest messages, and more.
pub(crate) const REPLICA_QUEUE_BYTES: usize = 192 << 20;

/// The bytes that may wait for the other sequencer, which can ask for the whole tail at once.
pub(crate) const PEER_QUEUE_BYTES: usize = 512 << 20;

/// The minimum that an event counts for, because even a small one costs memory and time.
const EVENT_BYTES_MIN: usize = 4 << 10;

/// A larger message is encoded and decoded outside the threads that serve connections.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;

/// How many connections of one peer may wait to replace each other.
const REPLACEMENTS_MAX: usize = 4;

/// What a link reports to its owner, in order. The owner holds each [`Charge`] until it has handled
/// the event.
pub(crate) enum LinkEvent<In, Out> {
    Up(Outbox<Out>, Charge),
    Message(In, Charge),
    Down,
}

/// A part of a budget of bytes, which is returned when this is dropped.
pub(crate) type Charge = OwnedSemaphorePermit;

/// One end of the link with one peer, across its connections.
pub(crate) struct Duplex<In, Out> {
    /// The peer's name in the log.
    peer: String,
    queue_bytes: usize,
    /// The link is not read while this budget of undelivered bytes is used up.
    budget: Arc<Semaphore>,
    deliver: Box<dyn Fn(LinkEvent<In, Out>) + Send + Sync>,
    prepare: Arc<dyn Fn(&In) + Send + Sync>,
}

/// Passes the connections that a sequencer dials to the task that serves them.
#[derive(Clone)]
pub(crate) struct Incoming(mpsc::Sender<Accepted>);

impl Incoming {
    pub(super) fn begin(&self, accepted: Accepted) {
        // A peer whose connection is dropped here dials again.
        let _ = self.0.try_send(accepted);
    }

    /// Accepts the other sequencer's connections at a sequencer's link port.
    pub(crate) fn listen(self, listener: TcpListener, acceptor: Acceptor) {
        tasks::spawn(keep_accepting(listener, acceptor, move |from, accepted| {
            debug_assert!(matches!(from, Dialler::Sequencer(_)), "no replica's key is pinned");
            self.begin(accepted);
        }));
    }
}

impl<In: Wire + Send + 'static, Out: Wire + Send + 'static> Duplex<In, Out> {
    /// Creates a link's end. `deliver` must not block.
    pub(crate) fn new(
        peer: String,
        queue_bytes: usize,
        deliver: impl Fn(LinkEvent<In, Out>) + Send + Sync + 'static,
    ) -> Self {
        let budget = Arc::new(Semaphore::new(MESSAGE_BYTES_MAX));
        Self { peer, queue_bytes, budget, deliver: Box::new(deliver), prepare: Arc::new(|_| {}) }
    }

    /// Calls `prepare` for each message before it is delivered, on the thread that decodes it.
    pub(crate) fn preparing(self, prepare: impl Fn(&In) + Send + Sync + 'static) -> Self {
        Self { prepare: Arc::new(prepare), ..self }
    }

    /// Keeps a connection to `address` open until the caller's tasks end.
    pub(crate) fn dial(self, address: String, connector: Connector) {
        tasks::spawn(async move {
            let (peer, mut backoff, mut last_reason) = (&self.peer, BACKOFF.0, String::new());
            loop {
                match dial(&address, &connector).await {
                    Ok(link) => {
                        info!(peer, address, "link up");
                        let Err(cause) = self.run(link, pending::<Infallible>()).await;
                        (backoff, last_reason) = (BACKOFF.0, cause.to_string());
                        info!(peer, reason = last_reason, "link down");
                    }
                    // The same error is logged as a warning only once.
                    Err(error) if error.to_string() == last_reason => {
                        debug!(peer, %error, "peer still not reached");
                    }
                    Err(error) => {
                        last_reason = error.to_string();
                        let code = code_of(&error, "link-refused");
                        warn!(peer, address, %error, code, "peer not reached");
                    }
                }
                sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF.1);
            }
        });
    }

    /// Serves the connections that the peer dials. A new one replaces the one before.
    pub(crate) fn accept(self) -> Incoming {
        let (sender, mut connections) = mpsc::channel(REPLACEMENTS_MAX);
        tasks::spawn(async move {
            let (peer, mut takeovers) = (&self.peer, Takeovers::default());
            let mut next = connections.recv().await;
            while let Some(Accepted { address, stream, .. }) = next {
                info!(peer, %address, "link up");
                next = match self.run(stream, connections.recv()).await {
                    Ok(replacement) => {
                        if takeovers.count(Instant::now()) {
                            let code = "link-key-twice";
                            warn!(peer, %address, code, "two processes seem to use a peer's keys");
                        }
                        replacement
                    }
                    Err(cause) => {
                        info!(peer, reason = %cause, "link down");
                        connections.recv().await
                    }
                };
            }
        });
        Incoming(sender)
    }

    /// Serves one connection until it fails, or until `replaced` completes.
    async fn run<T>(
        &self,
        link: impl AsyncRead + AsyncWrite,
        replaced: impl Future<Output = T>,
    ) -> io::Result<T> {
        let (outbox, queue, overflow) = Outbox::new(self.queue_bytes);
        (self.deliver)(LinkEvent::Up(outbox, self.charge(0).await?));
        let (reader, writer) = split(link);
        let ended = tokio::select! {
            Err(error) = self.read_all(reader) => Err(error),
            Err(error) = write_all(writer, queue) => Err(error),
            Ok(reason) = overflow => Err(io::Error::other(reason)),
            replacement = replaced => Ok(replacement),
        };
        (self.deliver)(LinkEvent::Down);
        ended
    }

    /// Waits until the budget has room for an event of this size.
    async fn charge(&self, bytes: usize) -> io::Result<Charge> {
        let bytes = u32::try_from(bytes.max(EVENT_BYTES_MIN)).map_err(io::Error::other)?;
        Arc::clone(&self.budget).acquire_many_owned(bytes).await.map_err(io::Error::other)
    }

    async fn read_all(&self, reader: impl AsyncRead + Unpin) -> io::Result<Infallible> {
        let mut reader = BufReader::with_capacity(READ_BYTES, reader);
        loop {
            let head = read_exactly(&mut reader, 4).await?;
            let length = head.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
            if length > MESSAGE_BYTES_MAX {
                return Err(invalid(format!("a message of {length} bytes is too long")));
            }
            if length == 0 {
                continue;
            }
            let charge = self.charge(length).await?;
            let bytes = read_exactly(&mut reader, length).await?;
            let prepare = Arc::clone(&self.prepare);
            let decode = move || In::from_wire(&bytes, length).inspect(|message| prepare(message));
            let message = convert(length, decode).await?;
            (self.deliver)(LinkEvent::Message(message.map_err(invalid)?, charge));
        }
    }
}

/// Reads `length` bytes. Memory grows as they arrive, so that a false length costs little.
async fn read_exactly(reader: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while bytes.len() < length {
        let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "the peer is silent");
        match timeout(SILENCE_MAX, read_more(reader, &mut bytes, length)).await.map_err(silent)? {
            Ok(()) => {}
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            Err(_) => return Err(io::Error::other("the peer closed the link")),
        }
    }
    Ok(bytes)
}

async fn write_all<M: Wire + Send + 'static>(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: Queue<M>,
) -> io::Result<Infallible> {
    let mut heartbeat = interval(HEARTBEAT);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut next = tokio::select! {
            Some(queued) = queue.next() => Some(queued),
            _ = heartbeat.tick() => None,
        };
        let mut buffer = if next.is_none() { vec![0; 4] } else { Vec::new() };
        while let Some((message, length)) = next {
            buffer = convert(length, move || put_message(buffer, &message, length)).await??;
            next = if buffer.len() < WRITE_BYTES { queue.try_next() } else { None };
        }
        writer.write_all(&buffer).await?;
        writer.flush().await?;
    }
}

fn put_message(mut buffer: Vec<u8>, message: &impl Wire, length: usize) -> io::Result<Vec<u8>> {
    buffer.reserve(4 + length);
    buffer.extend_from_slice(&u32::try_from(length).map_err(invalid)?.to_be_bytes());
    message.serialize(&mut buffer)?;
    Ok(buffer)
}

/// Encodes or decodes a message of this length.
async fn convert<T: Send + 'static>(
    length: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if length <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    spawn_blocking(work).await.map_err(io::Error::other)
}

fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

#[cfg(test)]
mod tests;

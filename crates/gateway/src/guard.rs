//! Wraps a socket so that hyper sees only well-framed requests, and enforces the timeouts.
//!
//! For HTTP/1, the guard holds back each request head until it is complete and valid, and then
//! tracks the body to its end. It enforces the header, idle and write timeouts. It replaces a
//! refused head with [`PLACEHOLDER`], and stores the refusal in [`PendingRefusal`], from which the
//! responder builds a problem document. HTTP/2 has its own framing, and passes through unchanged.

use crate::{
    codes,
    framing::{self, BodyFraming, ChunkScanner, HeadScanner},
    limits::Limits,
};
use bytes::{Buf, BytesMut};
use quorate_system::locked;
use quorate_types::Refusal;
use std::{
    io,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    sync::SetOnce,
    time::{Instant, Sleep},
};

/// The first bytes of an HTTP/2 connection (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Replaces a refused head. No client can send this, because the guard refuses the target `*`.
const PLACEHOLDER: &[u8] = b"OPTIONS * HTTP/1.1\r\nconnection: close\r\n\r\n";

/// Replaces a refused `HEAD` request, whose response must have no body.
const PLACEHOLDER_FOR_HEAD: &[u8] = b"HEAD * HTTP/1.1\r\nconnection: close\r\n\r\n";

/// The size of one read: for a head, and at most for a body.
const READ_HEAD_BYTES: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;

/// How long, and for how many bytes, a closing connection discards the client's input. This lets
/// the client read the last response instead of getting a reset.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: usize = 64 << 20;

/// Passes a refusal from a connection's guard to its responder.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingRefusal(Arc<Mutex<Option<Refusal>>>);

impl PendingRefusal {
    /// Fails with the stored refusal if `uri` is that of the guard's placeholder.
    pub(crate) fn check(&self, uri: &http::Uri) -> Result<(), Refusal> {
        if uri.path() != "*" {
            return Ok(());
        }
        locked(&self.0).take().map_or(Ok(()), Err)
    }

    fn put(&self, refusal: Refusal) {
        *locked(&self.0) = Some(refusal);
    }
}

/// Tells a request that only waits that its HTTP/1 client has left. hyper itself does not read
/// while a response is due, because clients may close their own direction first.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    is_awaited: AtomicBool,
    has_left: SetOnce<()>,
}

impl Departure {
    /// Returns once the client has closed the connection, or its own direction.
    pub(crate) async fn wait(&self) {
        self.is_awaited.store(true, Relaxed);
        self.has_left.wait().await;
    }
}

/// A socket that enforces HTTP/1 framing and timeouts.
pub(crate) struct GuardedSocket<S> {
    socket: S,
    limits: Arc<Limits>,
    pending_refusal: PendingRefusal,
    /// The number of bytes that the client has accepted.
    bytes_written: Arc<AtomicUsize>,
    departure: Arc<Departure>,
    /// The bytes read from the socket. hyper may read the first `released` of them.
    buffer: BytesMut,
    released: usize,
    stage: Stage,
    read_timer: Timer<ReadWait>,
    write_timer: Timer<()>,
    linger: Linger,
}

enum Stage {
    /// The guard needs more bytes to distinguish HTTP/2 from HTTP/1.
    DetectVersion,
    Head(HeadScanner),
    Bytes(u64),
    Chunks(ChunkScanner),
    Http2,
    /// The guard reads nothing more.
    Ended,
}

/// The event that the read timer waits for.
#[derive(Clone, Copy, Eq, PartialEq)]
enum ReadWait {
    FirstByte,
    NextRequest,
    RestOfHead,
}

enum Linger {
    Open,
    Draining { remaining: usize, deadline: Pin<Box<Sleep>> },
    Closed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> GuardedSocket<S> {
    pub(crate) fn new(
        socket: S,
        limits: Arc<Limits>,
        pending_refusal: PendingRefusal,
        bytes_written: Arc<AtomicUsize>,
        departure: Arc<Departure>,
    ) -> Self {
        Self {
            socket,
            limits,
            pending_refusal,
            bytes_written,
            departure,
            buffer: BytesMut::new(),
            released: 0,
            stage: Stage::DetectVersion,
            read_timer: Timer::UNARMED,
            write_timer: Timer::UNARMED,
            linger: Linger::Open,
        }
    }

    /// Processes the buffered bytes. Returns `false` if it needs more.
    fn advance(&mut self) -> bool {
        match &mut self.stage {
            Stage::DetectVersion if self.buffer.is_empty() => return false,
            Stage::DetectVersion if self.buffer.starts_with(PREFACE) => {
                self.released = self.buffer.len();
                self.stage = Stage::Http2;
            }
            Stage::DetectVersion if PREFACE.starts_with(&self.buffer) => return false,
            Stage::DetectVersion => self.stage = Stage::Head(HeadScanner::default()),
            Stage::Head(scan) => match scan.advance(&self.buffer, &self.limits) {
                Ok(None) => return false,
                Ok(Some(length)) => self.check_head(length),
                Err(refusal) => self.refuse(refusal),
            },
            Stage::Bytes(remaining) => {
                let count =
                    usize::try_from(*remaining).unwrap_or(usize::MAX).min(self.buffer.len());
                self.released = count;
                *remaining -= count as u64;
                if *remaining == 0 {
                    self.stage = Stage::Head(HeadScanner::default());
                }
                return count > 0;
            }
            Stage::Chunks(scanner) => match scanner.advance(&self.buffer) {
                Ok(used) => {
                    self.released = used;
                    if scanner.is_done() {
                        self.stage = Stage::Head(HeadScanner::default());
                    }
                    return used > 0;
                }
                // hyper sees a truncated body, which the responder then reports.
                Err(framing::BadChunk) => self.stage = Stage::Ended,
            },
            Stage::Http2 | Stage::Ended => return false,
        }
        true
    }

    fn check_head(&mut self, length: usize) {
        self.read_timer.stop_unless(None);
        match framing::check_head(&self.buffer[..length], &self.limits) {
            Ok(framing) => {
                self.released = length;
                self.stage = match framing {
                    BodyFraming::Bytes(0) => Stage::Head(HeadScanner::default()),
                    BodyFraming::Bytes(bytes) => Stage::Bytes(bytes),
                    BodyFraming::Chunks => Stage::Chunks(ChunkScanner::new()),
                };
            }
            Err(refusal) => self.refuse(refusal),
        }
    }

    fn refuse(&mut self, refusal: Refusal) {
        let placeholder =
            if self.buffer.starts_with(b"HEAD ") { PLACEHOLDER_FOR_HEAD } else { PLACEHOLDER };
        self.pending_refusal.put(refusal);
        self.buffer.clear();
        self.buffer.extend_from_slice(placeholder);
        self.released = placeholder.len();
        self.stage = Stage::Ended;
    }

    /// Returns the current wait and its timeout, if one applies.
    fn current_wait(&self) -> Option<(ReadWait, Duration)> {
        match &self.stage {
            Stage::DetectVersion if self.buffer.is_empty() => {
                Some((ReadWait::FirstByte, self.limits.header_timeout()))
            }
            Stage::Head(_) if self.buffer.is_empty() => {
                Some((ReadWait::NextRequest, self.limits.idle_timeout()))
            }
            Stage::DetectVersion | Stage::Head(_) => {
                Some((ReadWait::RestOfHead, self.limits.header_timeout()))
            }
            _ => None,
        }
    }

    /// Reads more bytes, or handles the timeout.
    fn fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.buffer.reserve(match self.stage {
            Stage::Bytes(remaining) => usize::try_from(remaining)
                .unwrap_or(READ_BYTES_MAX)
                .clamp(READ_HEAD_BYTES, READ_BYTES_MAX),
            Stage::Chunks(_) => READ_BYTES_MAX,
            _ => READ_HEAD_BYTES,
        });
        let read = pin!(self.socket.read_buf(&mut self.buffer)).poll(cx);
        if let Poll::Ready(read) = read {
            self.read_timer.stop_unless(self.current_wait().map(|(wait, _)| wait));
            if read? == 0 {
                self.stage = Stage::Ended;
                self.buffer.clear();
            }
            return Poll::Ready(Ok(()));
        }
        let Some((wait, timeout)) = self.current_wait() else { return Poll::Pending };
        ready!(self.read_timer.poll(cx, wait, timeout));
        match wait {
            ReadWait::FirstByte | ReadWait::NextRequest => self.stage = Stage::Ended,
            ReadWait::RestOfHead => {
                let detail = format!("no complete request head within {} ms", timeout.as_millis());
                self.refuse(codes::HEADER_TIMEOUT.refusal(detail));
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads ahead while a request waits, to see the connection's end. Once a further request has
    /// begun, it reads no more.
    fn watch_departure(&mut self, cx: &mut Context<'_>) {
        let is_between_requests = matches!(self.stage, Stage::Head(_)) && self.buffer.is_empty();
        if !is_between_requests || !self.departure.is_awaited.load(Relaxed) {
            return;
        }
        self.buffer.reserve(READ_HEAD_BYTES);
        match pin!(self.socket.read_buf(&mut self.buffer)).poll(cx) {
            Poll::Ready(Ok(0) | Err(_)) => {
                self.stage = Stage::Ended;
                let _ = self.departure.has_left.set(());
            }
            Poll::Ready(Ok(_)) | Poll::Pending => {}
        }
    }

    /// Writes, and fails if the client accepts no byte within the write timeout.
    fn poll_write_with_timeout(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        // The response ends any wait, and hyper reads the next request itself.
        self.departure.is_awaited.store(false, Relaxed);
        if let Poll::Ready(written) = write(Pin::new(&mut self.socket), cx) {
            self.write_timer.stop_unless(None);
            self.bytes_written.fetch_add(*written.as_ref().unwrap_or(&0), Relaxed);
            return Poll::Ready(written);
        }
        ready!(self.write_timer.poll(cx, (), self.limits.write_timeout()));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client is not reading")))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for GuardedSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if this.released > 0 {
                let count = this.released.min(out.remaining());
                out.put_slice(&this.buffer[..count]);
                this.buffer.advance(count);
                this.released -= count;
                return Poll::Ready(Ok(()));
            }
            match this.stage {
                Stage::Ended => return Poll::Ready(Ok(())),
                Stage::Http2 => return Pin::new(&mut this.socket).poll_read(cx, out),
                _ => {}
            }
            if !this.advance() {
                ready!(this.fill(cx))?;
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for GuardedSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_write_with_timeout(cx, |socket, cx| socket.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .poll_write_with_timeout(cx, |socket, cx| socket.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // hyper flushes each time that it has polled the response.
        this.watch_departure(cx);
        Pin::new(&mut this.socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            match &mut this.linger {
                Linger::Open => {
                    ready!(Pin::new(&mut this.socket).poll_shutdown(cx))?;
                    let deadline = Box::pin(tokio::time::sleep(LINGER));
                    this.linger = Linger::Draining { remaining: LINGER_BYTES, deadline };
                }
                Linger::Draining { remaining, deadline } => {
                    this.buffer.clear();
                    this.buffer.reserve(READ_BYTES_MAX);
                    let expired = deadline.as_mut().poll(cx).is_ready();
                    match pin!(this.socket.read_buf(&mut this.buffer)).poll(cx) {
                        _ if expired => this.linger = Linger::Closed,
                        Poll::Ready(Ok(read @ 1..)) if read < *remaining => *remaining -= read,
                        Poll::Ready(_) => this.linger = Linger::Closed,
                        Poll::Pending => return Poll::Pending,
                    }
                }
                Linger::Closed => return Poll::Ready(Ok(())),
            }
        }
    }
}

/// A timer that is allocated on first use, and reset for each wait.
struct Timer<W> {
    sleep: Option<Pin<Box<Sleep>>>,
    armed_for: Option<W>,
}

impl<W: Copy + PartialEq> Timer<W> {
    const UNARMED: Self = Self { sleep: None, armed_for: None };

    /// Becomes ready when `timeout` has passed since the first poll for this wait.
    fn poll(&mut self, cx: &mut Context<'_>, wait: W, timeout: Duration) -> Poll<()> {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        if self.armed_for != Some(wait) {
            sleep.as_mut().reset(Instant::now() + timeout);
            self.armed_for = Some(wait);
        }
        ready!(sleep.as_mut().poll(cx));
        self.armed_for = None;
        Poll::Ready(())
    }

    /// Stops the timer, unless it is armed for `wait`.
    fn stop_unless(&mut self, wait: Option<W>) {
        if self.armed_for != wait {
            self.armed_for = None;
        }
    }
}

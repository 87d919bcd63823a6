//! Moves the bytes of a call to a program whose timers follow the log.
//!
//! A timer may fire only if the program has its turn: the replica has written all that it can, and
//! has handled all that has arrived. To know that, the connection runs in the call's own task.

use crate::program::{Pace, Timeline};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use quorate_system::locked;
use rustix::net::sockopt::set_tcp_quickack;
use std::{
    fmt,
    future::poll_fn,
    io::{self, IoSlice},
    os::fd::{AsFd as _, OwnedFd},
    pin::{Pin, pin},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    task::unconstrained,
};

/// A socket that notes whether its last write had to wait.
pub(super) struct WatchedSocket {
    socket: TcpStream,
    waits_to_write: Arc<AtomicBool>,
}

impl AsyncRead for WatchedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for WatchedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, pieces);
        self.waits_to_write.store(written.is_pending(), SeqCst);
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// A second handle of a [`WatchedSocket`].
#[derive(Debug)]
pub(super) struct SocketWatch {
    socket: OwnedFd,
    waits_to_write: Arc<AtomicBool>,
}

impl SocketWatch {
    pub(super) fn begin(socket: TcpStream) -> io::Result<(WatchedSocket, Self)> {
        let waits_to_write = Arc::<AtomicBool>::default();
        let copy = socket.as_fd().try_clone_to_owned()?;
        let watch = Self { socket: copy, waits_to_write: Arc::clone(&waits_to_write) };
        Ok((WatchedSocket { socket, waits_to_write }, watch))
    }

    /// Whether the kernel has nothing for the replica to do.
    fn is_quiet(&self) -> bool {
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, self.waits_to_write.load(SeqCst));
        poll(&mut [PollFd::new(self.socket.as_fd(), events)], PollTimeout::ZERO) == Ok(0)
    }
}

type Work = Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>;

/// The part of a connection that reads and writes. Dropping it closes the socket at once.
pub(super) struct Transport {
    /// `None` once the connection has ended. The lock only lets a client be shared.
    work: Mutex<Option<Work>>,
    watch: SocketWatch,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.watch.fmt(f)
    }
}

impl Transport {
    pub(super) fn new(work: Work, watch: SocketWatch) -> Self {
        Self { work: Mutex::new(Some(work)), watch }
    }

    /// Does what it can without waiting. Returns whether the connection is still open.
    fn step(&self, context: &mut Context<'_>) -> bool {
        let mut work = locked(&self.work);
        // The pending call gets the error too.
        work.take_if(|work| Pin::new(&mut unconstrained(work)).poll(context).is_ready());
        work.is_some()
    }

    /// Ends the last call. Returns whether the connection can take another one.
    pub(super) fn is_open(&self) -> bool {
        self.step(&mut Context::from_waker(Waker::noop()))
    }

    /// Whether the program has closed the connection since the last call, or sent something.
    pub(super) fn has_news(&self) -> bool {
        !self.watch.is_quiet()
    }

    /// Waits for an answer that arrives through this connection, and runs the program's timers.
    pub(super) async fn carry<T>(
        &self,
        answer: impl Future<Output = T>,
        (timeline, pace): &(Timeline, Pace),
    ) -> T {
        let alarm = Arc::new(Alarm::default());
        let waker = Waker::from(Arc::clone(&alarm));
        let mut answer = pin!(unconstrained(answer));
        let work = poll_fn(|context| {
            alarm.reset(context.waker());
            let context = &mut Context::from_waker(&waker);
            self.step(context);
            answer.as_mut().poll(context)
        });
        let is_programs_turn = || {
            // The rest of a long response may wait for an acknowledgement.
            let _ = set_tcp_quickack(&self.watch.socket, true);
            self.watch.is_quiet() && !alarm.has_rung.load(SeqCst)
        };
        tokio::select! {
            biased;
            result = work => result,
            never = timeline.run(*pace, is_programs_turn) => match never {},
        }
    }
}

/// Wakes a task, and notes that the call has work to do.
#[derive(Default)]
struct Alarm {
    has_rung: AtomicBool,
    task: Mutex<Option<Waker>>,
}

impl Alarm {
    fn reset(&self, task: &Waker) {
        *locked(&self.task) = Some(task.clone());
        self.has_rung.store(false, SeqCst);
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, SeqCst);
        locked(&self.task).iter().for_each(Waker::wake_by_ref);
    }
}

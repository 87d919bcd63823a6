//! A load that runs until an event, and reports each request. wrk and `quorate bench` can only run
//! for a given time, and report only percentiles.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpStream,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const WATCH_PERIOD: Duration = Duration::from_millis(20);

/// Connections that write to the keys of the `kv` service in turn, one request at a time each.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// The `HOST:PORT` of the nodes. A connection uses the first until a request fails there.
    pub(super) targets: Vec<String>,
    pub(super) connections: u64,
    pub(super) payload: u64,
    pub(super) keys: u64,
    /// The number of writes that have begun, in all runs.
    pub(super) begun: AtomicU64,
    /// The number of attempts that failed. Each is repeated.
    pub(super) failed: AtomicU64,
}

impl Writers {
    /// Writes until `is_done` says so. `on_response` gets the time at which the write began.
    pub(super) fn run(
        &self,
        on_response: impl Fn(Instant) + Sync,
        mut is_done: impl FnMut() -> Result<bool, String>,
    ) -> Result<(), String> {
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            for _ in 0..self.connections {
                scope.spawn(|| self.write_until(&stop, &on_response));
            }
            let (mut begun, mut progress_at) = (0, Instant::now());
            let result = loop {
                match is_done() {
                    Ok(false) => thread::sleep(WATCH_PERIOD),
                    result => break result.map(drop),
                }
                if self.begun.load(Relaxed) > begun {
                    (begun, progress_at) = (self.begun.load(Relaxed), Instant::now());
                } else if progress_at.elapsed() > 2 * RESPONSE_TIMEOUT {
                    break Err(format!("no write to {:?} succeeds", self.targets));
                }
            };
            stop.store(true, Relaxed);
            result
        })
    }

    /// Writes until this many writes have begun, in all runs.
    pub(super) fn run_to(&self, count: u64) -> Result<(), String> {
        self.run(drop, || Ok(self.begun.load(Relaxed) >= count))
    }

    fn write_until(&self, stop: &AtomicBool, on_response: &impl Fn(Instant)) {
        let (mut target, mut stream) = (0, None);
        let rest = format!("Content-Length: {}\r\n\r\n", self.payload);
        let rest = rest + &"q".repeat(self.payload as usize);
        while !stop.load(Relaxed) {
            let (key, start) = (self.begun.fetch_add(1, Relaxed) % self.keys, Instant::now());
            loop {
                let host = &self.targets[target % self.targets.len()];
                let request = format!("PUT /kv/{key:016} HTTP/1.1\r\nHost: {host}\r\n{rest}");
                stream = send(stream.take(), host, &request).ok();
                if stream.is_some() {
                    break on_response(start);
                }
                self.failed.fetch_add(1, Relaxed);
                if stop.load(Relaxed) {
                    return;
                }
                target += 1;
                thread::sleep(RETRY_PAUSE);
            }
        }
    }
}

type Stream = BufReader<TcpStream>;

/// Sends a write, and returns the connection if it succeeded. Such a response has no body.
fn send(stream: Option<Stream>, host: &str, request: &str) -> io::Result<Stream> {
    let connect = || {
        let stream = TcpStream::connect(host)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        io::Result::Ok(BufReader::new(stream))
    };
    let (mut stream, mut head) = (stream.map_or_else(connect, Ok)?, String::new());
    stream.get_mut().write_all(request.as_bytes())?;
    while stream.read_line(&mut head)? > "\r\n".len() {}
    let is_written = matches!(head.split(' ').nth(1), Some("201" | "204"));
    is_written.then_some(stream).ok_or_else(|| io::Error::other(head))
}

//! A TCP relay on loopback that delays all bytes, like a distant link.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::sync_channel,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// The most reads that are under way in one direction.
const READS_MAX: usize = 1024;

/// A relay. Dropping it closes its port, and each connection lasts until one of its ends closes.
pub(super) struct Relay {
    /// Its `HOST:PORT`.
    pub(super) address: String,
    is_closed: Arc<AtomicBool>,
    accepting: Option<JoinHandle<()>>,
}

impl Relay {
    /// Forwards the connections at `port` to `target`, with this delay in each direction.
    pub(super) fn start(port: u16, target: &str, delay: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        let (address, is_closed) = (listener.local_addr()?, Arc::new(AtomicBool::new(false)));
        let (target, stop) = (target.to_owned(), Arc::clone(&is_closed));
        let accepting = thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !stop.load(Relaxed)) {
                // If the target is down, the client's connection closes, and it dials again.
                let _ = TcpStream::connect(&target).and_then(|server| {
                    forward(client.try_clone()?, server.try_clone()?, delay)?;
                    forward(server, client, delay)
                });
            }
        });
        Ok(Self { address: address.to_string(), is_closed, accepting: Some(accepting) })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_closed.store(true, Relaxed);
        // A connection wakes the thread.
        if TcpStream::connect(&self.address).is_ok() {
            let _ = self.accepting.take().map(JoinHandle::join);
        }
    }
}

/// Copies one direction. One thread reads while another waits, so that delays do not add up.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (queue, reads) = sync_channel::<(Instant, Vec<u8>)>(READS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && queue.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        let _ = reads.iter().try_for_each(|(due, bytes)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_are_delayed_and_a_close_is_passed_on() {
        let (server, delay) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), Duration::from_millis(20));
        let relay = Relay::start(0, &server.local_addr().unwrap().to_string(), delay).unwrap();
        let (mut client, start) = (TcpStream::connect(&relay.address).unwrap(), Instant::now());
        client.write_all(b"ping").unwrap();
        let (mut accepted, mut request) = (server.accept().unwrap().0, [0; 4]);
        accepted.read_exact(&mut request).unwrap();
        accepted.write_all(b"pong").unwrap();
        drop(accepted);
        assert_eq!((&request, io::read_to_string(client).unwrap().as_str()), (b"ping", "pong"));
        assert!(start.elapsed() >= 2 * delay);
    }
}

//! Accepts connections at a link port, and passes on those whose handshake succeeds.

use super::{
    HANDSHAKE_TIMEOUT, UNKNOWN_PEER,
    handshakes::Handshakes,
    tls::{Acceptor, Dialler, code_of},
};
use crate::tasks;
use quorate_system::locked;
use std::{
    fmt::Display,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::server::TlsStream;
use tracing::{debug, warn};

/// The shortest time between two warnings about refused links.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// An authenticated connection that a peer has dialled.
pub(crate) struct Accepted {
    pub(super) address: SocketAddr,
    pub(super) stream: TlsStream<TcpStream>,
    /// How long the handshake took. The dialler sends its settings with its last message.
    pub(super) round_trip: Duration,
}

/// Accepts connections until the process ends.
pub(super) async fn keep_accepting(
    listener: TcpListener,
    acceptor: Acceptor,
    begin: impl Fn(Dialler, Accepted) + Send + Sync + 'static,
) {
    let handshakes = Arc::new(Handshakes::default());
    let shared = Arc::new((acceptor, RefusalLog::default(), begin));
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // The likely cause is a lack of descriptors, which ends when connections close.
                warn!(%error, code = "link-accept", "a link could not be accepted");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let mut permit = handshakes.begin(address.ip());
        let shared = Arc::clone(&shared);
        tasks::spawn(async move {
            let (acceptor, refusals, begin) = &*shared;
            let _ = stream.set_nodelay(true);
            let began = Instant::now();
            let handshake = tokio::select! {
                result = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)) => result,
                () = permit.evicted() => {
                    let reason = "newer handshakes evicted this one";
                    return refusals.add(address, UNKNOWN_PEER, reason);
                }
            };
            drop(permit);
            match handshake {
                Ok(Ok((from, stream))) => {
                    begin(from, Accepted { address, stream, round_trip: began.elapsed() });
                }
                Ok(Err(error)) => refusals.add(address, code_of(&error, UNKNOWN_PEER), error),
                Err(_) => refusals.add(address, UNKNOWN_PEER, "the handshake timed out"),
            }
        });
    }
}

/// Logs refused links. The rate is limited, so that unknown peers cannot fill the log.
#[derive(Default)]
struct RefusalLog(Mutex<Refusals>);

#[derive(Default)]
struct Refusals {
    logged_at: Option<Instant>,
    suppressed: u64,
}

impl RefusalLog {
    fn add(&self, address: SocketAddr, code: &str, reason: impl Display) {
        let mut refusals = locked(&self.0);
        if refusals.logged_at.is_some_and(|logged_at| logged_at.elapsed() < REFUSAL_LOG_INTERVAL) {
            refusals.suppressed += 1;
            debug!(%address, %reason, code, "a link was refused");
            return;
        }
        let suppressed = std::mem::take(&mut refusals.suppressed);
        refusals.logged_at = Some(Instant::now());
        warn!(%address, %reason, untold = suppressed, code, "a link was refused");
    }
}

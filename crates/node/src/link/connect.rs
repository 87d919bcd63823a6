//! Opens a TCP connection to whichever of a name's addresses answers first (RFC 8305).

use std::{io, net::SocketAddr, time::Duration};
use tokio::{
    net::{TcpStream, lookup_host},
    task::JoinSet,
    time::{sleep, timeout},
};

/// How long an attempt runs before the next address is tried beside it.
const HEAD_START: Duration = Duration::from_millis(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects to `HOST:PORT`. The lookup has only the resolver's own timeouts, because it may need
/// them to reach its second server.
pub(super) async fn connect(name: &str) -> io::Result<TcpStream> {
    let failed = |error: io::Error| io::Error::other(format!("the lookup failed: {error}"));
    race(lookup_host(name).await.map_err(failed)?.collect(), TcpStream::connect).await
}

async fn race<S: Send + 'static, F: Future<Output = io::Result<S>> + Send + 'static>(
    addresses: Vec<SocketAddr>,
    open: impl Fn(SocketAddr) -> F,
) -> io::Result<S> {
    let (mut waiting, mut attempts) = (addresses.into_iter(), JoinSet::new());
    let mut failures = Vec::new();
    loop {
        if let Some(address) = waiting.next() {
            let attempt = timeout(CONNECT_TIMEOUT, open(address));
            attempts.spawn(async move { (address, attempt.await) });
        }
        let ended = tokio::select! {
            ended = attempts.join_next() => ended,
            () = sleep(HEAD_START), if waiting.len() > 0 => continue,
        };
        let Some(ended) = ended else {
            // The log repeats an error only if its text changes, and resolvers rotate addresses.
            failures.sort();
            return Err(io::Error::other(format!("no connection: {}", failures.join("; "))));
        };
        failures.push(match ended? {
            (_, Ok(Ok(stream))) => return Ok(stream),
            (address, Ok(Err(error))) => format!("{address}: {error}"),
            (address, Err(_)) => format!("{address}: no answer in time"),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    const SILENT: u16 = 1;
    const REFUSING: u16 = 2;
    const OPEN: u16 = 3;

    /// Returns the result with these kinds of addresses, and how many milliseconds it took.
    async fn run(kinds: &[u16]) -> (Result<(), String>, u128) {
        let addresses = kinds.iter().map(|kind| SocketAddr::from(([127, 0, 0, 1], *kind)));
        let began = Instant::now();
        let result = race(addresses.collect(), async |address: SocketAddr| match address.port() {
            SILENT => std::future::pending().await,
            REFUSING => Err(io::Error::other("refused")),
            _ => Ok(()),
        });
        (result.await.map_err(|error| error.to_string()), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_delays_the_next_one_only_briefly() {
        assert_eq!(run(&[SILENT, REFUSING, SILENT, OPEN]).await, (Ok(()), 600));
    }

    #[tokio::test(start_paused = true)]
    async fn the_error_names_each_address() {
        let error = "no connection: 127.0.0.1:1: no answer in time; 127.0.0.1:2: refused";
        assert_eq!(run(&[REFUSING, SILENT]).await, (Err(error.to_owned()), 3_000));
    }
}

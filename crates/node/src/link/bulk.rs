//! Sends large bodies and checkpoints on a second connection, so that no vote waits behind them.
//!
//! Most peers never get such a frame, so the first one opens the connection.

use super::{BACKOFF, Outgoing, Peer, blocked::Blocked, dial, send_all, tls::Connector};
use std::{io, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tracing::debug;

/// How long the first connection is used after the second one could not be opened.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(super) async fn dial_on_demand(
    peer: Peer,
    connector: Connector,
    outgoing: Arc<Outgoing>,
    blocked: Blocked,
) {
    loop {
        while outgoing.bulk.bytes() == 0 {
            outgoing.bulk.pushed().await;
        }
        let sending = async {
            io::Result::Ok(send_all(dial(&peer.address, &connector).await?, &outgoing.bulk).await)
        };
        if let Err(error) = blocked.guard(peer.id, sending).await.flatten() {
            debug!(peer = %peer.id, %error, "no connection for bulk");
            let _ = timeout(RETRY_PAUSE, use_first_connection(&outgoing)).await;
        }
        sleep(BACKOFF.0).await;
    }
}

async fn use_first_connection(outgoing: &Outgoing) {
    loop {
        let mut frames = Vec::new();
        outgoing.bulk.take(usize::MAX, &mut frames);
        frames.into_iter().for_each(|frame| outgoing.queue.push(frame));
        outgoing.bulk.pushed().await;
    }
}

//! Accepts connections up to a limit, and shuts them down gracefully.

use crate::{
    codes,
    connection::{self, BoxFuture, Connection, Responder},
    counters::Counters,
    limits::Limits,
    occupancy::Occupancy,
    quota::{ConnectionPermit, Quota},
    response::problem,
    socket::{Socket, Stream},
    tls::Tls,
};
use std::{io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
};

/// The pause after `accept` fails, for example because the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The state that all connections of a listener share.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) responder: Arc<dyn Responder>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) counters: Counters,
    /// If this is `None`, the listener serves plain HTTP.
    pub(crate) tls: Option<Tls>,
}

impl Server {
    /// Serves until `shutdown` completes, and then gives open requests the grace period to finish.
    pub(crate) fn serve(self, listener: Socket, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
        Box::pin(self.accept_until(listener, shutdown))
    }

    async fn accept_until(self, listener: Socket, mut shutdown: BoxFuture<'_, ()>) {
        let builder = Arc::new(connection::builder(&self.limits));
        let (stop, stopped) = watch::channel(false);
        let (mut connections, mut occupancy) = (JoinSet::new(), Occupancy::default());
        loop {
            tokio::select! {
                () = &mut shutdown => break,
                Some(result) = connections.join_next_with_id() => {
                    occupancy.remove(result.as_ref().map_or_else(JoinError::id, |it| it.0));
                    log_panic(result.map(drop));
                }
                accepted = listener.accept() => match accepted {
                    Ok(socket) => {
                        let peer = socket.peer();
                        let Some(permit) = self.admit(peer, &mut occupancy) else {
                            self.reject(&socket);
                            continue;
                        };
                        let ends = socket.ends();
                        let connection = Connection::new(self.limits.clone(), permit, ends);
                        let connection = Arc::new(connection);
                        let (responder, tls) = (self.responder.clone(), self.tls.clone());
                        let (builder, stopped) = (builder.clone(), stopped.clone());
                        let task = connections.spawn(connection::serve_connection(
                            tls, builder, responder, socket, connection.clone(), stopped,
                        ));
                        occupancy.add(peer, task, &connection);
                    }
                    Err(error) => pause_after(&error).await,
                },
            }
        }
        drop(listener);
        let _ = stop.send(true);
        let draining = async {
            while let Some(result) = connections.join_next().await {
                log_panic(result);
            }
        };
        if tokio::time::timeout(self.limits.shutdown_grace(), draining).await.is_err() {
            let connections = connections.len();
            tracing::info!(connections, "the grace period is over; closing connections");
        }
        connections.shutdown().await;
    }

    fn admit(&self, peer: IpAddr, occupancy: &mut Occupancy) -> Option<ConnectionPermit> {
        self.quota.connect(peer, &self.limits).or_else(|| {
            occupancy.make_room_for(peer)?;
            self.counters.count_rejected_connection();
            Some(self.quota.connect_anyway(peer))
        })
    }

    /// Refuses a connection above the limit. Writes as much of the reason as fits without blocking.
    fn reject(&self, socket: &Stream) {
        self.counters.count_rejected_connection();
        if self.tls.is_some() {
            return; // A handshake would use the resources that the limit protects.
        }
        let refusal = codes::TOO_MANY_CONNECTIONS.refusal("too many connections are open");
        let (response, body) = problem(&refusal);
        let mut text = format!("HTTP/1.1 {}\r\n", response.status());
        for (name, value) in response.headers() {
            text.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap_or_default()));
        }
        text.push_str(&format!("content-length: {}\r\nconnection: close\r\n\r\n", body.len()));
        let _ = socket.try_write(&[text.as_bytes(), &body].concat());
    }
}

/// Pauses if an immediate retry of `accept` would fail again.
async fn pause_after(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    // These errors affect only one connection.
    if !matches!(error.kind(), ConnectionAborted | ConnectionReset | ConnectionRefused) {
        tracing::warn!(%error, "no connection can be accepted");
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

fn log_panic(result: Result<(), JoinError>) {
    if let Err(error) = result
        && error.is_panic()
    {
        tracing::error!(%error, "a connection panicked");
    }
}

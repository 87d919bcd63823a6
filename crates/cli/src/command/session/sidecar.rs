//! Runs the sidecar in front of one instance's program.

use crate::{
    Console, Exit, Failure,
    runtime::end_signal,
    session::{
        BODY_BYTES_MAX, TlsArguments,
        instance::{InstanceEvent, print_event},
    },
};
use quorate_client::Endpoint;
use quorate_session::{RefusedRetries, auth::InstanceKey, sidecar::Sidecar};
use serde_json::json;
use std::{net::SocketAddr, time::Duration};
use tokio::sync::mpsc;

/// A sidecar, before its program listens.
pub(super) struct SidecarPlan<'a> {
    pub(super) listen: SocketAddr,
    pub(super) certificate: &'a TlsArguments,
    pub(super) key: InstanceKey,
    pub(super) refused_retries: RefusedRetries,
    /// How long the program may take to answer.
    pub(super) timeout: Duration,
}

impl SidecarPlan<'_> {
    /// Serves until a signal, and then finishes the open requests.
    pub(super) async fn serve(
        self,
        program: Endpoint,
        mut events: mpsc::Receiver<InstanceEvent>,
        on_silence: impl Fn(),
        console: &Console,
    ) -> Result<Exit, Failure> {
        let Self { listen, certificate, key, refused_retries, timeout } = self;
        let stop = end_signal()?;
        let tls = certificate.load()?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let opened = Sidecar::open(listen, program.clone(), key, BODY_BYTES_MAX, refused_retries);
        let sidecar = opened.await.map(|sidecar| sidecar.with_tls(tls)).map_err(|error| {
            Failure::failed("session-listen", format!("{listen}: {error}"))
                .hint("choose another --listen")
        })?;
        let text = format!("ready: {scheme}://{} in front of {program}", sidecar.address());
        console.result(&json!({ "event": "ready", "listen": sidecar.address() }), text);
        let (set_endpoint, silence) = (sidecar.endpoint_setter(), sidecar.silence_watcher(timeout));
        let mut serving = sidecar.run_until(Box::pin(stop), timeout);
        loop {
            tokio::select! {
                () = &mut serving => return Ok(Exit::Done),
                () = silence() => on_silence(),
                Some(event) = events.recv() => {
                    print_event(console, &event);
                    if let InstanceEvent::Started(_, endpoint) = event {
                        set_endpoint(endpoint);
                    }
                }
            }
        }
    }
}

//! The operations listener of a sequencer. It has no log to show, and takes no injected faults.

use super::{
    Routed, SentBy, VERSION_BYTES_MAX, json_response, read_json, serve, uncached,
    with_common_routes,
};
use crate::{
    Audience,
    backend::{NewVersion, ResourceBody, StagedVersion},
    limits::Limits,
    sequenced::{Sequencer, SequencerPage},
    well_known::PREFIX,
};
use axum::{
    Router,
    extract::{Request, State},
    routing::{get, post},
};
use quorate_types::Refusal;
use tokio::net::TcpListener;

/// The sequencer behind an operations listener, which also serves its pages `metrics` and `policy`.
pub trait SequencerOperations: Sequencer {
    /// Returns the status.
    ///
    /// # Errors
    /// A [`Refusal`] (503) while the sequencer stops.
    fn status_for(
        &self,
        audience: Audience,
    ) -> impl Future<Output = Result<SequencerPage, Refusal>> + Send;

    /// Checks whether the sequencer leads or is the standby of a pair, and its program runs.
    ///
    /// # Errors
    /// A [`Refusal`] (503) with the reason.
    fn in_service(&self, audience: Audience) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Stores a version of the service's program. Only the replicas decide when it runs.
    ///
    /// # Errors
    /// A [`Refusal`] if the request is not signed, or the version cannot be used here.
    fn deploy(
        &self,
        version: NewVersion,
    ) -> impl Future<Output = Result<StagedVersion, Refusal>> + Send;
}

/// Serves a sequencer's operations listener until `shutdown` completes.
pub async fn serve_sequencer_operations<S: SequencerOperations>(
    listener: TcpListener,
    limits: Limits,
    sequencer: S,
    shutdown: impl Future<Output = ()> + Send,
) {
    let page_at = |name| get(move |State(sequencer): State<S>| page(sequencer, name));
    let routes = Router::new()
        .route("/readyz", get(readyz::<S>))
        .route("/metrics", page_at("metrics"))
        .route("/status", get(status::<S>))
        .route(&format!("{PREFIX}policy"), page_at("policy"))
        .route(&format!("{PREFIX}policies"), page_at("policies"))
        .route("/deploy", post(deploy::<S>));
    serve(listener, limits, with_common_routes(routes, sequencer), shutdown).await;
}

async fn page(sequencer: impl Sequencer, name: &'static str) -> Routed {
    let SequencerPage { content_type, body, .. } = sequencer.page(name).await?;
    Ok(uncached(ResourceBody { content_type, body }))
}

async fn status<S: SequencerOperations>(State(sequencer): State<S>, sender: SentBy) -> Routed {
    let audience = sender.audience().await;
    let SequencerPage { content_type, body, .. } = sequencer.status_for(audience).await?;
    Ok(uncached(ResourceBody { content_type, body }))
}

async fn readyz<S: SequencerOperations>(State(sequencer): State<S>, sender: SentBy) -> Routed {
    sender.check(|audience| sequencer.in_service(audience)).await
}

async fn deploy<S: SequencerOperations>(State(sequencer): State<S>, request: Request) -> Routed {
    let version = read_json(request, VERSION_BYTES_MAX).await?;
    json_response(&sequencer.deploy(version).await?)
}

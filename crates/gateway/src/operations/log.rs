//! The routes with which the operations page searches the log.
//!
//! The sender's user proves too little here: it may be that of a tunnel, and a foreign page's GET
//! has no `Origin`. So they need the token of `quorate ui` in a header, which no other origin can
//! send without a preflight. A cookie would also reach the other ports of `localhost`.

use super::{OperationsBackend, Routed, SentBy};
use crate::codes;
use axum::{
    Router,
    extract::{Path, Request, State},
    http::header,
    response::IntoResponse as _,
    routing::get,
};
use std::collections::BTreeMap;

/// A request for exchanges.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LogQuery {
    /// The token that the page has sent. It is not checked yet.
    pub token: String,
    /// What it wants.
    pub page: LogPage,
    /// The parameters of its URL that have a value.
    pub parameters: BTreeMap<String, String>,
}

/// What a [`LogQuery`] wants.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LogPage {
    /// The rows that match, as JSON.
    Rows,
    /// One entry with its exchange, as JSON.
    Entry(u64),
    /// The web page that proves one exchange.
    Proof(u64),
}

pub(super) fn routes<B: OperationsBackend>() -> Router<B> {
    let rows =
        async |backend, sender, request| serve::<B>(backend, sender, request, LogPage::Rows).await;
    let one = |page: fn(u64) -> LogPage| {
        move |backend, sender, Path(entry): Path<u64>, request| {
            serve::<B>(backend, sender, request, page(entry))
        }
    };
    Router::new()
        .route("/log", get(rows))
        .route("/log/{entry}", get(one(LogPage::Entry)))
        .route("/log/{entry}/proof", get(one(LogPage::Proof)))
}

async fn serve<B: OperationsBackend>(
    State(backend): State<B>,
    sender: SentBy,
    request: Request,
    page: LogPage,
) -> Routed {
    if sender.is_web_page || !sender.connection.has_local_client() {
        let detail = "only this listener's own page may search, at localhost or a loopback address";
        return Err(codes::LOG_TOKEN.refusal(detail).into());
    }
    let token = request.headers().get(header::AUTHORIZATION).and_then(|it| it.to_str().ok());
    let token = token.and_then(|it| it.strip_prefix("Bearer ")).unwrap_or_default().to_owned();
    let pairs = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let parameters = pairs.into_owned().filter(|(_name, value)| !value.is_empty()).collect();
    let body = backend.search(LogQuery { token, page, parameters }).await?;
    let (content_type, disposition) = match page {
        LogPage::Proof(_) => ("application/octet-stream", "attachment"),
        _ => ("application/json", "inline"),
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_DISPOSITION, disposition),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    Ok((headers, body).into_response())
}

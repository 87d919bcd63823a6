//! One middle tier.

use super::{Reply, request::Agreed};
use crate::seal::{ClientKey, MAC, SIGN, SIGNATURE, answered_digest};
use bytes::Bytes;
use http::{HeaderValue, Request, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo},
};
use quorate_client::{Authorities, Endpoint, Stream, Url, connect};
use std::{
    error::Error,
    io,
    pin::Pin,
    sync::{Arc, PoisonError, RwLock, atomic::AtomicBool},
    task::{Context, Poll},
};
use tokio::sync::Semaphore;

/// How many requests may wait for a middle tier that lags. It misses those beyond.
const WAITING_MAX: usize = 1_000;

/// What a middle tier answered.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) reply: Reply,
    /// Its signature, where it was to sign.
    pub(super) signed: Option<String>,
}

/// Connects to middle tiers, with TLS where their URLs say so.
#[derive(Clone)]
struct Connector(Authorities);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let authorities = self.0.clone();
        Box::pin(async move {
            let url = Url::parse(&uri.to_string()).map_err(io::Error::other)?;
            connect(&url.endpoint, &authorities).await.map(TokioIo::new).map_err(io::Error::other)
        })
    }
}

/// See the module.
pub(super) struct Tier {
    at: RwLock<Endpoint>,
    /// What requests and replies are sealed with, where the middle tier has a door.
    key: Option<ClientKey>,
    /// Whether replies are to be signed.
    signs: bool,
    client: Client<Connector, Full<Bytes>>,
    waiting: Arc<Semaphore>,
    body_bytes_max: usize,
    /// Whether its last request got no answer.
    pub(super) is_silent: AtomicBool,
}

impl Tier {
    pub(super) fn new(
        at: Endpoint,
        key: Option<ClientKey>,
        signs: bool,
        body_bytes_max: usize,
        authorities: &Authorities,
    ) -> Self {
        let connector = Connector(authorities.clone());
        let client = Client::builder(TokioExecutor::new()).build(connector);
        let waiting = Arc::new(Semaphore::new(WAITING_MAX));
        Self {
            at: RwLock::new(at),
            key,
            signs,
            client,
            waiting,
            body_bytes_max,
            is_silent: false.into(),
        }
    }

    /// It was started anew, elsewhere.
    pub(super) fn move_to(&self, at: Endpoint) {
        *self.at.write().unwrap_or_else(PoisonError::into_inner) = at;
    }

    /// Has it answer a request, or says why there is no answer.
    pub(super) async fn ask(&self, request: &Agreed) -> Result<Answer, String> {
        let _permit = self.waiting.try_acquire().map_err(|_| "too many requests wait for it")?;
        let message = self.message(request).map_err(|error| error.to_string())?;
        let response = self.client.request(message).await.map_err(|error| {
            match error.source().filter(|_| error.is_connect()) {
                Some(reason) => format!("it takes no connection: {reason}"),
                None => "its connection broke".to_owned(),
            }
        })?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, self.body_bytes_max).collect().await;
        let body = body.map_err(|_| "its reply broke off, or is too long")?;
        let reply = Reply::new(&request.asked.method, &head, body.to_bytes());
        let Some(key) = &self.key else { return Ok(Answer { reply, signed: None }) };
        let answered = answered_digest(&request.digest, &reply);
        let text = |name: &str| head.headers.get(name).and_then(|it| it.to_str().ok());
        if !text(MAC).is_some_and(|mac| key.check_reply(mac, &answered)) {
            let said = reply.body.get(..100).unwrap_or(&reply.body).trim_ascii().escape_ascii();
            return Err(format!("its reply is not sealed: {} `{said}`", reply.status));
        }
        let signed = text(SIGNATURE).filter(|it| key.check_signature(it, &answered));
        if self.signs && signed.is_none() {
            // As a vote it would leave a saved exchange with too few signatures.
            return Err("its reply is not signed".to_owned());
        }
        Ok(Answer { reply, signed: signed.map(str::to_owned) })
    }

    /// The request as the middle tier gets it.
    fn message(&self, request: &Agreed) -> http::Result<Request<Full<Bytes>>> {
        let Agreed { asked, fields, digest, .. } = request;
        let at = self.at.read().unwrap_or_else(PoisonError::into_inner).clone();
        let scheme = if at.is_by_tls() { "https" } else { "http" };
        let uri =
            Uri::builder().scheme(scheme).authority(at.address()).path_and_query(&*asked.target);
        let message = Request::builder().method(&*asked.method).uri(uri.build()?);
        let mut message = message.body(Full::new(asked.body.clone()))?;
        message.headers_mut().clone_from(fields);
        if let Some(key) = &self.key {
            if self.signs {
                message.headers_mut().insert(SIGN, HeaderValue::from_static("1"));
            }
            message.headers_mut().insert(MAC, key.seal(digest).try_into()?);
        }
        Ok(message)
    }
}

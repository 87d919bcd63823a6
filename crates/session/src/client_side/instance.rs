//! The client side's exchange with one instance.

use super::{Reply, request::OutgoingRequest};
use crate::{
    auth::{ClientKey, MAC, SIGN, SIGNATURE, exchange_digest},
    exchange::{HttpClient, PROGRAM_IDLE_TIMEOUT, SIDECAR_IDLE_TIMEOUT},
    retry::REPEATED,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Uri};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use quorate_client::{Authorities, Endpoint, Stream, Url, connect};
use std::{
    io,
    pin::Pin,
    sync::{Arc, PoisonError, RwLock, atomic::AtomicBool},
    task::{Context, Poll},
};
use tokio::sync::Semaphore;

/// How many requests may wait for a lagging instance. It misses any further ones.
const WAITING_MAX: usize = 1_000;

/// An instance's reply, after its MAC was checked if there is a key.
#[derive(Clone, Debug)]
pub(super) struct InstanceReply {
    pub(super) reply: Reply,
    /// Its signature, if one was requested.
    pub(super) signature: Option<String>,
    /// Whether its sidecar repeated an earlier answer, so that the program did not run.
    pub(super) is_repeated: bool,
}

/// Connects to instances, with TLS for `https` URLs.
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

/// The HTTP client for one instance.
pub(super) struct Instance {
    endpoint: RwLock<Endpoint>,
    /// The key for requests and replies, if the instance has a sidecar.
    key: Option<ClientKey>,
    must_sign: bool,
    client: HttpClient<Connector>,
    waiting: Arc<Semaphore>,
    /// Whether its last request got no reply.
    pub(super) is_silent: AtomicBool,
}

impl Instance {
    pub(super) fn new(
        endpoint: Endpoint,
        key: Option<ClientKey>,
        must_sign: bool,
        body_bytes_max: usize,
        authorities: &Authorities,
    ) -> Self {
        let connector = Connector(authorities.clone());
        let idle_timeout = if key.is_some() { SIDECAR_IDLE_TIMEOUT } else { PROGRAM_IDLE_TIMEOUT };
        let client = HttpClient::new(connector, idle_timeout, body_bytes_max);
        let waiting = Arc::new(Semaphore::new(WAITING_MAX));
        Self {
            endpoint: RwLock::new(endpoint),
            key,
            must_sign,
            client,
            waiting,
            is_silent: false.into(),
        }
    }

    pub(super) fn set_endpoint(&self, endpoint: Endpoint) {
        *self.endpoint.write().unwrap_or_else(PoisonError::into_inner) = endpoint;
    }

    /// Sends a request. Returns the reply, or the reason why there is none.
    pub(super) async fn send(&self, request: &OutgoingRequest) -> Result<InstanceReply, String> {
        let _permit = self.waiting.try_acquire().map_err(|_| "too many requests wait for it")?;
        let message = self.build_request(request).map_err(|error| error.to_string())?;
        let (head, body) = self.client.send(message).await?.into_parts();
        let reply = Reply::new(&request.authenticated.method, &head, body);
        let is_repeated = head.headers.contains_key(REPEATED);
        let Some(key) = &self.key else {
            return Ok(InstanceReply { reply, signature: None, is_repeated });
        };
        let reply_hash = exchange_digest(&request.digest, &reply);
        let text = |name: &str| head.headers.get(name).and_then(|it| it.to_str().ok());
        if !text(MAC).is_some_and(|mac| key.check_reply(mac, &reply_hash)) {
            let excerpt = reply.body.get(..100).unwrap_or(&reply.body).trim_ascii().escape_ascii();
            return Err(format!("its reply has no valid MAC: {} `{excerpt}`", reply.status));
        }
        let signature = text(SIGNATURE).filter(|it| key.check_signature(it, &reply_hash));
        if self.must_sign && signature.is_none() {
            // If this reply counted, the saved exchange could have too few signatures.
            return Err("its reply is not signed".to_owned());
        }
        Ok(InstanceReply { reply, signature: signature.map(str::to_owned), is_repeated })
    }

    fn build_request(&self, request: &OutgoingRequest) -> http::Result<Request<Full<Bytes>>> {
        let OutgoingRequest { authenticated, headers, digest, .. } = request;
        let endpoint = self.endpoint.read().unwrap_or_else(PoisonError::into_inner).clone();
        let scheme = if endpoint.is_by_tls() { "https" } else { "http" };
        let uri = Uri::builder()
            .scheme(scheme)
            .authority(endpoint.address())
            .path_and_query(&*authenticated.target);
        let message = Request::builder().method(&*authenticated.method).uri(uri.build()?);
        let mut message = message.body(Full::new(authenticated.body.clone()))?;
        message.headers_mut().clone_from(headers);
        if let Some(key) = &self.key {
            if self.must_sign {
                message.headers_mut().insert(SIGN, HeaderValue::from_static("1"));
            }
            message.headers_mut().insert(MAC, key.mac_request(digest).try_into()?);
        }
        Ok(message)
    }
}

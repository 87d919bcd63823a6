//! The client side's exchange with one instance.

use super::{ClientSideOptions, Reply, request::OutgoingRequest};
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
use quorate_system::locked;
use std::{
    io,
    pin::Pin,
    sync::{Mutex, atomic::AtomicBool},
    task::{Context, Poll},
};
use tokio::sync::Semaphore;

/// How many requests may wait for a lagging instance. Further requests are not sent to it.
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
    pub(super) endpoint: Mutex<Endpoint>,
    /// The key for requests and replies, if the instance has a sidecar.
    key: Option<ClientKey>,
    must_sign: bool,
    client: HttpClient<Connector>,
    waiting: Semaphore,
    /// Whether its last request got no reply.
    pub(super) is_silent: AtomicBool,
}

impl Instance {
    pub(super) fn new(
        address: Endpoint,
        key: Option<ClientKey>,
        options: &ClientSideOptions,
    ) -> Self {
        let connector = Connector(options.authorities.clone());
        let idle_timeout = if key.is_some() { SIDECAR_IDLE_TIMEOUT } else { PROGRAM_IDLE_TIMEOUT };
        let client = HttpClient::new(connector, idle_timeout, options.body_bytes_max);
        let (must_sign, waiting) = (options.save.is_some(), Semaphore::new(WAITING_MAX));
        Self { endpoint: address.into(), key, must_sign, client, waiting, is_silent: false.into() }
    }

    /// Sends a request. Returns the reply, or the reason why there is none.
    pub(super) async fn send(&self, request: &OutgoingRequest) -> Result<InstanceReply, String> {
        let _permit = self.waiting.try_acquire().map_err(|_| "too many requests wait for it")?;
        let message = self.build_request(request).map_err(|error| error.to_string())?;
        let (head, body) = self.client.send(message).await?.into_parts();
        let reply = Reply::new(&request.covered.method, &head, body);
        let is_repeated = head.headers.contains_key(REPEATED);
        let Some(key) = &self.key else {
            return Ok(InstanceReply { reply, signature: None, is_repeated });
        };
        let digest = exchange_digest(&request.digest, &reply);
        let text = |name: &str| head.headers.get(name).and_then(|it| it.to_str().ok());
        if !text(MAC).is_some_and(|mac| key.mac.check(mac, &digest)) {
            let excerpt = reply.body.get(..100).unwrap_or(&reply.body).trim_ascii().escape_ascii();
            return Err(format!("its reply has no valid MAC: {} `{excerpt}`", reply.status));
        }
        let signature = text(SIGNATURE).filter(|it| key.public.check(it, &digest));
        if self.must_sign && signature.is_none() {
            // If this reply counted, the saved exchange could have too few signatures.
            return Err("its reply is not signed".to_owned());
        }
        Ok(InstanceReply { reply, signature: signature.map(str::to_owned), is_repeated })
    }

    fn build_request(&self, request: &OutgoingRequest) -> http::Result<Request<Full<Bytes>>> {
        let OutgoingRequest { covered, headers, digest, .. } = request;
        let endpoint = locked(&self.endpoint).clone();
        let scheme = if endpoint.is_by_tls() { "https" } else { "http" };
        let uri = Uri::builder().scheme(scheme).authority(endpoint.address());
        let uri = uri.path_and_query(&*covered.target).build()?;
        let message = Request::builder().method(&*covered.method).uri(uri);
        let mut message = message.body(Full::new(covered.body.clone()))?;
        message.headers_mut().clone_from(headers);
        if let Some(key) = &self.key {
            if self.must_sign {
                message.headers_mut().insert(SIGN, HeaderValue::from_static("1"));
            }
            message.headers_mut().insert(MAC, key.mac.compute(digest).try_into()?);
        }
        Ok(message)
    }
}

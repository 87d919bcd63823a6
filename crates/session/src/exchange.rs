//! One HTTP exchange with a program or a sidecar, over pooled connections, and its headers.
//!
//! If the server closes a connection while a request is on its way, the client cannot send the
//! request again: the program may have read it. So the client does not reuse a connection that the
//! server is likely to close: one that returned a 5xx status, or was idle for long.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, request::Parts};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper_util::{
    client::legacy::{
        self,
        connect::{Connect, capture_connection},
    },
    rt::{TokioExecutor, TokioTimer},
};
use std::{error::Error as _, time::Duration};

/// How long a connection may be idle. Gunicorn closes one after 2 s, a sidecar after 30 s.
pub(crate) const PROGRAM_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const SIDECAR_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A header's name and value.
pub(crate) type Header = (String, Vec<u8>);

/// Returns a request's path and query.
pub(crate) fn target(head: &Parts) -> &str {
    head.uri.path_and_query().map_or("/", |it| it.as_str())
}

/// Returns the headers that `keep` accepts, sorted by name. Equal names keep their order.
pub(crate) fn sorted_headers(headers: &HeaderMap, keep: impl Fn(&str) -> bool) -> Vec<Header> {
    let kept = headers.iter().filter(|(name, _)| keep(name.as_str()));
    let mut kept: Vec<Header> = kept.map(|it| (it.0.to_string(), it.1.as_bytes().into())).collect();
    kept.sort_by(|a, b| a.0.cmp(&b.0));
    kept
}

/// Sets a header, unless the value is invalid.
pub(crate) fn set_header(headers: &mut HeaderMap, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

/// A client that reads whole responses.
pub(crate) struct HttpClient<C> {
    inner: legacy::Client<C, Full<Bytes>>,
    body_bytes_max: usize,
}

impl<C: Connect + Clone + Send + Sync + 'static> HttpClient<C> {
    pub(crate) fn new(connector: C, idle_timeout: Duration, body_bytes_max: usize) -> Self {
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(idle_timeout);
        Self { inner: builder.build(connector), body_bytes_max }
    }

    /// Returns the response, or the reason why there is none.
    pub(crate) async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, String> {
        let connection = capture_connection(&mut request);
        let response = self.inner.request(request).await.map_err(|error| {
            match error.source().filter(|_| error.is_connect()) {
                Some(reason) => format!("it accepts no connection: {reason}"),
                None => "its connection broke".to_owned(),
            }
        })?;
        let (head, body) = response.into_parts();
        if head.status.is_server_error()
            && let Some(connected) = &*connection.connection_metadata()
        {
            connected.poison();
        }
        match Limited::new(body, self.body_bytes_max).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(format!("its reply is longer than {} bytes", self.body_bytes_max))
            }
            Err(_) => Err("its reply is incomplete".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    #[tokio::test]
    async fn a_connection_is_not_reused_after_an_error_and_an_oversized_reply_is_reported() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            // The server answers once per connection, and closes it when the next request comes.
            for answer in
                ["500 \r\ncontent-length: 2\r\n\r\nno", "200 \r\ncontent-length: 3\r\n\r\nyes"]
            {
                let (mut socket, _) = listener.accept().await.unwrap();
                tokio::spawn(async move {
                    assert!(socket.read(&mut [0; 1000]).await.unwrap() > 0);
                    socket.write_all(format!("HTTP/1.1 {answer}").as_bytes()).await.unwrap();
                    let _ = socket.read_u8().await;
                });
            }
        });
        let client =
            HttpClient::new(legacy::connect::HttpConnector::new(), SIDECAR_IDLE_TIMEOUT, 2);
        let send = || client.send(Request::get(&url).body(Full::default()).unwrap());
        assert_eq!(send().await.unwrap().status(), 500);
        tokio::task::yield_now().await;
        assert_eq!(send().await.unwrap_err(), "its reply is longer than 2 bytes");
    }
}

//! A client that writes raw bytes, and reads responses one by one.

use quorate_proof::{ReceivedResponse, SentRequest, parse_request, parse_response};
use std::{net::SocketAddr, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

/// The timeout for every wait in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Client {
    pub(crate) socket: TcpStream,
    bytes: Vec<u8>,
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self { socket: TcpStream::connect(address).await.unwrap(), bytes: Vec::new() }
    }

    /// Writes as much as the server accepts.
    pub(crate) async fn write(&mut self, bytes: impl AsRef<[u8]>) {
        let _ = timeout(TIMEOUT, self.socket.write_all(bytes.as_ref())).await.unwrap();
    }

    /// Reads the next response.
    pub(crate) async fn read(&mut self, method: &str) -> ReceivedResponse {
        self.try_read(method).await.expect("the connection ended without a response")
    }

    /// Reads the next response. Returns `None` if the connection ends before its first byte.
    pub(crate) async fn try_read(&mut self, method: &str) -> Option<ReceivedResponse> {
        loop {
            if let Some(length) = self.response_length(method) {
                let response: Vec<u8> = self.bytes.drain(..length).collect();
                let text = String::from_utf8_lossy(&response);
                return Some(parse_response(&response, method).unwrap_or_else(|error| {
                    panic!("not a response ({error}): {text}");
                }));
            }
            if !self.read_more().await {
                assert!(self.bytes.is_empty(), "{}", String::from_utf8_lossy(&self.bytes));
                return None;
            }
        }
    }

    /// Returns whether the server closes the connection without sending more.
    pub(crate) async fn is_closed(&mut self) -> bool {
        !self.read_more().await && self.bytes.is_empty()
    }

    async fn read_more(&mut self) -> bool {
        let mut buffer = [0; 65536];
        match timeout(TIMEOUT, self.socket.read(&mut buffer)).await.expect("the server is silent") {
            Ok(0) | Err(_) => false,
            Ok(read) => {
                self.bytes.extend_from_slice(&buffer[..read]);
                true
            }
        }
    }

    fn response_length(&self, method: &str) -> Option<usize> {
        let head = self.bytes.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
        let text = std::str::from_utf8(&self.bytes[..head]).unwrap().to_ascii_lowercase();
        let has_no_body =
            method == "HEAD" || [" 204 ", " 304 "].iter().any(|s| text[..14].contains(s));
        let length = text.lines().find_map(|line| line.strip_prefix("content-length: "));
        let body = if has_no_body { 0 } else { length.map_or(0, |text| text.parse().unwrap()) };
        (self.bytes.len() >= head + body).then_some(head + body)
    }
}

/// Sends one request over a new connection.
pub(crate) async fn round_trip(
    address: SocketAddr,
    request: &str,
) -> (SentRequest, ReceivedResponse) {
    let sent = parse_request(request.as_bytes()).unwrap();
    let mut client = Client::connect(address).await;
    client.write(request).await;
    let received = client.read(&sent.method).await;
    (sent, received)
}

/// Sends bytes over a new connection, and returns the status and code of the expected refusal.
pub(crate) async fn expect_refusal(address: SocketAddr, bytes: impl AsRef<[u8]>) -> (u16, String) {
    let mut client = Client::connect(address).await;
    client.write(&bytes).await;
    let method = if bytes.as_ref().starts_with(b"HEAD ") { "HEAD" } else { "GET" };
    problem(&client.read(method).await)
}

/// Checks that a response is an unproven problem document, and returns its status and code.
pub(crate) fn problem(response: &ReceivedResponse) -> (u16, String) {
    assert_eq!(header(response, "quorate-index"), None, "{response:?}");
    assert_eq!(header(response, "quorate-proof"), None, "{response:?}");
    assert_eq!(header(response, "content-type"), Some("application/problem+json"), "{response:?}");
    let json: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(json["proven"], false, "{json}");
    assert_eq!(json["status"], response.status, "{json}");
    let code = json["code"].as_str().unwrap();
    assert!(quorate_gateway::explain(code).is_some(), "{code} is not explained");
    assert!(!json["detail"].as_str().unwrap().is_empty(), "{json}");
    (response.status, code.to_owned())
}

pub(crate) fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    let mut values = response.fields.iter().filter(|(field, _)| field.eq_ignore_ascii_case(name));
    let value = values.next().map(|(_, value)| value.as_str());
    assert!(values.next().is_none(), "{name} is repeated");
    value
}

impl Client {
    /// Reads until the connection ends.
    pub(crate) async fn read_to_end(&mut self) -> String {
        while self.read_more().await {}
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

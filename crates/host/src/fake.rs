//! A service instance for tests. It records requests, and replies with bytes that a test chooses.

use std::sync::{Arc, Mutex};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

/// What a fake instance does with a request.
#[derive(Clone, Debug)]
pub(crate) enum Behaviour {
    /// Writes these bytes, and keeps the connection open.
    Reply(Vec<u8>),
    /// Writes these bytes, and closes the connection.
    ReplyAndClose(Vec<u8>),
    /// Never answers.
    Hang,
}

/// The raw requests that a fake instance received, and the number of its connections.
#[derive(Debug, Default)]
pub(crate) struct Received {
    pub(crate) requests: Vec<String>,
    pub(crate) connections: usize,
}

/// A running fake instance.
#[derive(Clone, Debug)]
pub(crate) struct FakeInstance {
    pub(crate) address: String,
    pub(crate) received: Arc<Mutex<Received>>,
}

impl FakeInstance {
    /// Listens on a free port. `behaviour` gets each request and the number of earlier ones.
    pub(crate) async fn start(
        behaviour: impl Fn(&str, usize) -> Behaviour + Send + Sync + 'static,
    ) -> Self {
        Self::start_at("127.0.0.1:0", behaviour).await
    }

    /// Like [`Self::start`], at a given address.
    pub(crate) async fn start_at(
        address: &str,
        behaviour: impl Fn(&str, usize) -> Behaviour + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let received = Arc::new(Mutex::new(Received::default()));
        let behaviour = Arc::new(behaviour);
        let shared = Arc::clone(&received);
        tokio::spawn(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                shared.lock().unwrap().connections += 1;
                tokio::spawn(serve(socket, Arc::clone(&behaviour), Arc::clone(&shared)));
            }
        });
        Self { address, received }
    }

    /// Returns the first line of each received request.
    pub(crate) fn request_lines(&self) -> Vec<String> {
        let received = self.received.lock().unwrap();
        received
            .requests
            .iter()
            .map(|it| it.lines().next().unwrap_or_default().to_owned())
            .collect()
    }
}

async fn serve<F: Fn(&str, usize) -> Behaviour>(
    mut socket: TcpStream,
    behaviour: Arc<F>,
    shared: Arc<Mutex<Received>>,
) {
    while let Some(request) = read_request(&mut socket).await {
        let earlier = shared.lock().unwrap().requests.len();
        shared.lock().unwrap().requests.push(request.clone());
        match behaviour(&request, earlier) {
            Behaviour::Reply(bytes) => {
                if socket.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            Behaviour::ReplyAndClose(bytes) => {
                let _ = socket.write_all(&bytes).await;
                return;
            }
            Behaviour::Hang => std::future::pending().await,
        }
    }
}

async fn read_request(socket: &mut TcpStream) -> Option<String> {
    let mut bytes = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&bytes);
        if let Some(end) = text.find("\r\n\r\n") {
            let length = text.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length = length.map_or(0, |length| length.parse::<usize>().unwrap());
            if bytes.len() >= end + 4 + length {
                return Some(text.into_owned());
            }
        }
        let mut buffer = [0; 4096];
        match socket.read(&mut buffer).await {
            Ok(0) | Err(_) => return None,
            Ok(read) => bytes.extend_from_slice(&buffer[..read]),
        }
    }
}

/// Returns a 200 response with this body.
pub(crate) fn ok(body: &str) -> Vec<u8> {
    let length = body.len();
    format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n\r\n{body}")
        .into_bytes()
}

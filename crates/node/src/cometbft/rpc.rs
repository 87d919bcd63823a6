//! Questions to CometBFT itself: HTTP through a socket in its folder.
//!
//! Questions are forms, because CometBFT reads a question in JSON about ten times over.

use super::pool::Refusal;
use bytes::Bytes;
use http::{Method, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::{path::PathBuf, time::Duration};
use tokio::{net::UnixStream, task::JoinSet, time::timeout};

/// How long an answer may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest answer that is read.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// What it says of a transaction that it knows already.
const KNOWN: &str = "tx already exists in cache";

/// A connection, made again when it fails.
pub(super) struct Rpc {
    socket: PathBuf,
    line: Option<Line>,
}

struct Line {
    sender: SendRequest<Full<Bytes>>,
    /// Closes the connection when it is dropped.
    _connection: JoinSet<()>,
}

/// What CometBFT says about itself.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Report {
    /// How many others it is connected to.
    pub(super) peers: usize,
    /// Whether it still fetches old blocks.
    pub(super) catches_up: bool,
    /// The last block in its store.
    pub(super) height: u64,
}

impl Rpc {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket, line: None }
    }

    /// Has a transaction ordered. That it is known is as good as that it is taken.
    pub(super) async fn order(&mut self, tx: &[u8]) -> Result<(), String> {
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
        let mut form = b"tx=0x".to_vec();
        form.extend(tx.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
        match self.ask("/broadcast_tx_sync", form).await {
            Ok(taken) if taken["code"] == 0 || taken["code"] == Refusal::Known as u32 => Ok(()),
            Ok(refused) => Err(format!("refused: {}", refused["log"])),
            Err(error) if error.contains(KNOWN) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn report(&mut self) -> Result<Report, String> {
        let network = self.ask("/net_info", Bytes::new()).await?;
        let status = self.ask("/status", Bytes::new()).await?;
        let peers = network["n_peers"].as_str().and_then(|it| it.parse().ok());
        let catches_up = status["sync_info"]["catching_up"].as_bool();
        let height = status["sync_info"]["latest_block_height"].as_str();
        match (peers, catches_up, height.and_then(|it| it.parse().ok())) {
            (Some(peers), Some(catches_up), Some(height)) => {
                Ok(Report { peers, catches_up, height })
            }
            _ => Err("its status cannot be read".to_owned()),
        }
    }

    /// Has it connect to those of these nodes that it is not connected to.
    pub(super) async fn dial(&mut self, peers: &[String]) -> Result<(), String> {
        let list = Value::from(peers).to_string();
        let escaped: String = list.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.ask("/dial_peers", format!("peers={escaped}")).await.map(drop)
    }

    /// The result of any question.
    pub(super) async fn ask(
        &mut self,
        path: &str,
        form: impl Into<Bytes>,
    ) -> Result<Value, String> {
        let answer = timeout(ANSWER_TIMEOUT, self.exchange(path, form.into())).await;
        let answer = answer.unwrap_or_else(|_| Err("no answer in time".to_owned()));
        if answer.is_err() {
            self.line = None;
        }
        let mut answer: Value =
            serde_json::from_slice(&answer?).map_err(|error| format!("its answer: {error}"))?;
        match answer.get("error").filter(|error| !error.is_null()) {
            Some(error) => Err(format!("{} {}", error["message"], error["data"])),
            None => Ok(answer["result"].take()),
        }
    }

    async fn exchange(&mut self, path: &str, content: Bytes) -> Result<Bytes, String> {
        if self.line.as_ref().is_none_or(|line| line.sender.is_closed()) {
            self.line = Some(self.connect().await?);
        }
        let Some(line) = &mut self.line else { return Err("no connection".to_owned()) };
        let request = http::Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(header::HOST, "cometbft")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::new(content))
            .map_err(|error| error.to_string())?;
        line.sender.ready().await.map_err(|error| error.to_string())?;
        let response =
            line.sender.send_request(request).await.map_err(|error| error.to_string())?;
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
        Ok(body.map_err(|error| error.to_string())?.to_bytes())
    }

    async fn connect(&self) -> Result<Line, String> {
        let stream = UnixStream::connect(&self.socket).await.map_err(|error| error.to_string())?;
        let made = handshake(TokioIo::new(stream)).await;
        let (sender, connection) = made.map_err(|error| error.to_string())?;
        let mut task = JoinSet::new();
        task.spawn(async move {
            // Whoever waits for an answer is told the error, too.
            let _ = connection.await;
        });
        Ok(Line { sender, _connection: task })
    }
}

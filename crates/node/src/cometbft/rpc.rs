//! Calls CometBFT's RPC interface: HTTP over a socket in its folder.
//!
//! Requests are forms, because CometBFT parses a JSON request about ten times.

use super::pool::Refusal;
use axum::BoxError;
use bytes::Bytes;
use http::header;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::{path::PathBuf, time::Duration};
use tokio::{net::UnixStream, task::JoinSet, time::timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// CometBFT's error for a transaction that it already has.
const ALREADY_KNOWN: &str = "tx already exists in cache";

/// An RPC client, which reconnects after a failure.
pub(super) struct Rpc {
    socket: PathBuf,
    connection: Option<Connection>,
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Closes the connection when it is dropped.
    _task: JoinSet<hyper::Result<()>>,
}

/// The status that CometBFT reports.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct NodeReport {
    /// The number of connected peers.
    pub(super) peers: usize,
    /// Whether it still fetches old blocks.
    pub(super) is_catching_up: bool,
    /// The last block in its store.
    pub(super) height: u64,
}

impl Rpc {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket, connection: None }
    }

    /// Submits a transaction. One that CometBFT already has counts as submitted.
    pub(super) async fn broadcast(&mut self, tx: &[u8]) -> Result<(), String> {
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
        let mut form = b"tx=0x".to_vec();
        form.extend(tx.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
        match self.call("/broadcast_tx_sync", form).await {
            Ok(result) if result["code"] == 0 || result["code"] == Refusal::Known as u32 => Ok(()),
            Ok(refused) => Err(format!("refused: {}", refused["log"])),
            Err(error) if error.contains(ALREADY_KNOWN) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn report(&mut self) -> Result<NodeReport, String> {
        let network = self.call("/net_info", Bytes::new()).await?;
        let status = self.call("/status", Bytes::new()).await?;
        let peers = network["n_peers"].as_str().and_then(|it| it.parse().ok());
        let is_catching_up = status["sync_info"]["catching_up"].as_bool();
        let height = status["sync_info"]["latest_block_height"].as_str();
        match (peers, is_catching_up, height.and_then(|it| it.parse().ok())) {
            (Some(peers), Some(is_catching_up), Some(height)) => {
                Ok(NodeReport { peers, is_catching_up, height })
            }
            _ => Err("its status cannot be read".to_owned()),
        }
    }

    /// Makes CometBFT connect to those of `peers` that it is not connected to.
    pub(super) async fn dial(&mut self, peers: &[String]) -> Result<(), String> {
        let list = Value::from(peers).to_string();
        let escaped: String = list.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.call("/dial_peers", format!("peers={escaped}")).await.map(drop)
    }

    /// Calls a method, and returns its result.
    pub(super) async fn call(
        &mut self,
        path: &str,
        form: impl Into<Bytes>,
    ) -> Result<Value, String> {
        let response = timeout(RESPONSE_TIMEOUT, self.post(path, form.into())).await;
        let response = response.unwrap_or_else(|_| Err("no answer in time".into()));
        let response = response.inspect_err(|_| self.connection = None);
        let mut response: Value = serde_json::from_slice(&response.map_err(|it| it.to_string())?)
            .map_err(|error| format!("invalid response: {error}"))?;
        match response.get("error").filter(|error| !error.is_null()) {
            Some(error) => Err(format!("{} {}", error["message"], error["data"])),
            None => Ok(response["result"].take()),
        }
    }

    async fn post(&mut self, path: &str, form: Bytes) -> Result<Bytes, BoxError> {
        if self.connection.as_ref().is_none_or(|connection| connection.sender.is_closed()) {
            self.connection = Some(self.connect().await?);
        }
        let sender = &mut self.connection.as_mut().ok_or("no connection")?.sender;
        let request = http::Request::post(path)
            .header(header::HOST, "cometbft")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::new(form))?;
        sender.ready().await?;
        let body = sender.send_request(request).await?.into_body();
        Ok(Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes())
    }

    async fn connect(&self) -> Result<Connection, BoxError> {
        let stream = UnixStream::connect(&self.socket).await?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        let mut task = JoinSet::new();
        // Nobody reads the task's error, because the pending call gets it too.
        task.spawn(connection);
        Ok(Connection { sender, _task: task })
    }
}

//! The *anchor* from which CometBFT can continue after a block, without the blocks before it.
//!
//! CometBFT's state sync takes three signed headers, their validators and the consensus parameters
//! from RPC servers. The members' RPC sockets are private, so the replica gets these answers from
//! f + 1 peers and serves them to its own CometBFT, whose light client checks the signatures.
//!
//! The snapshot of that state sync is a placeholder. The replica gets the service's state through
//! its own state transfer, which a certificate authenticates.

use super::rpc::Rpc;
use axum::{Router, routing::post};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::net::UnixListener;

/// How many headers state sync reads.
const HEADERS: u64 = 3;

/// CometBFT's limits on the validators per page, and on the pages that it reads itself.
const PAGE_VALIDATORS: usize = 100;
const PAGES_MAX: usize = 100;

/// CometBFT's answers about the blocks from `height` on. They are equal at all correct replicas.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Anchor {
    pub(super) height: u64,
    commits: Vec<Value>,
    validators: Vec<Vec<Value>>,
    parameters: Value,
}

impl Anchor {
    /// Fetches an anchor from this replica's CometBFT. Returns `None` if it lacks a block.
    pub(super) async fn fetch(rpc: &mut Rpc, height: u64) -> Option<Self> {
        let (mut commits, mut validators) = (Vec::new(), Vec::new());
        for block in height..height.checked_add(HEADERS)? {
            let commit = rpc.call("/commit", format!("height={block}")).await.ok();
            // The commit of the newest block differs between nodes.
            commits.push(commit.filter(|commit| commit["canonical"] == true)?);
            validators.push(fetch_validators(rpc, block).await?);
        }
        let parameters = rpc.call("/consensus_params", format!("height={}", height + 1)).await;
        let mut parameters = parameters.ok()?;
        // Peers switch to `Parameters::NO_EVIDENCE` at different blocks, but must answer equally.
        *parameters.pointer_mut("/consensus_params/evidence")? =
            json!({ "max_age_num_blocks": "1", "max_age_duration": "1", "max_bytes": "0" });
        Some(Self { height, commits, validators, parameters })
    }

    pub(super) fn to_json(&self) -> String {
        json!(self).to_string()
    }

    pub(super) fn from_json(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(|anchor: &Self| anchor.hash().is_some())
    }

    /// Returns the hash of the first header, in hex.
    pub(super) fn hash(&self) -> Option<&str> {
        let hash = self.commits.first()?["signed_header"]["commit"]["block_id"]["hash"].as_str()?;
        hash.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(hash)
    }

    /// Answers CometBFT's light client until the future is dropped.
    pub(super) async fn serve(self, listener: UnixListener) {
        let anchor = Arc::new(self);
        let answer = move |body: Bytes| async move {
            anchor.answer(&serde_json::from_slice(&body).unwrap_or_default()).to_string()
        };
        // The server handles its errors itself and never ends.
        let _ = axum::serve(listener, Router::new().fallback(post(answer))).await;
    }

    fn answer(&self, request: &Value) -> Value {
        let height = request["params"]["height"].as_str().and_then(|it| it.parse().ok());
        let height = height.unwrap_or(0);
        match self.result(request["method"].as_str().unwrap_or_default(), height) {
            Some(result) => json!({ "jsonrpc": "2.0", "id": request["id"], "result": result }),
            None => {
                // With any other text the light client would stop using this server.
                let data = format!("height {height} is not available");
                let error = json!({ "code": -32603, "message": "Internal error", "data": data });
                json!({ "jsonrpc": "2.0", "id": request["id"], "error": error })
            }
        }
    }

    fn result(&self, method: &str, height: u64) -> Option<Value> {
        let position = usize::try_from(height.checked_sub(self.height)?).ok()?;
        match method {
            "commit" => self.commits.get(position).cloned(),
            "validators" => self.validators.get(position).map(|all| {
                let (height, count) = (height.to_string(), all.len().to_string());
                json!({ "block_height": height, "validators": all, "count": count, "total": count })
            }),
            "consensus_params" if position == 1 => Some(self.parameters.clone()),
            _ => None,
        }
    }
}

async fn fetch_validators(rpc: &mut Rpc, height: u64) -> Option<Vec<Value>> {
    let mut all = Vec::new();
    for page in 1..=PAGES_MAX {
        let form = format!("height={height}&page={page}&per_page={PAGE_VALIDATORS}");
        let answer = rpc.call("/validators", form).await.ok()?;
        all.extend_from_slice(answer["validators"].as_array()?);
        if all.len() >= answer["total"].as_str()?.parse().ok()? {
            return Some(all);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn anchor(hash: &str) -> Anchor {
        let commit = json!({ "signed_header": { "commit": { "block_id": { "hash": hash } } } });
        let validators = vec![vec![json!("a"), json!("b")]; 3];
        Anchor { height: 7, commits: vec![commit; 3], validators, parameters: json!("parameters") }
    }

    #[test]
    fn only_the_heights_of_the_anchor_are_available() {
        let call = |method: &str, height: u64| {
            let params = json!({ "height": height.to_string() });
            anchor("AB").answer(&json!({ "id": 4, "method": method, "params": params }))
        };
        assert_eq!(call("validators", 9)["result"]["total"], "2");
        assert_eq!(call("consensus_params", 8)["result"], "parameters");
        assert_eq!(call("commit", 7)["id"], 4);
        for height in [0, 6, 10, u64::MAX] {
            let error = format!("height {height} is not available");
            assert_eq!(call("commit", height)["error"]["data"], error);
        }
        assert!(anchor("AB").answer(&json!([1]))["error"].is_object());
    }

    #[test]
    fn an_anchor_whose_hash_could_change_the_configuration_is_refused() {
        assert_eq!(Anchor::from_json(&anchor("AB").to_json()), Some(anchor("AB")));
        assert_eq!(Anchor::from_json(&anchor("AB\"\nkey = \"").to_json()), None);
    }
}

//! A sequencer's HTTP interface: responses with receipts, and status pages.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_gateway::{SequencerPage, SequencerResponse, codes};
use quorate_proof::Policy;
use quorate_rollup::{
    record::RequestId,
    run::Handle,
    sequencer::{RequestStatus, Role, SequencerStatus, unconfirmed},
};
use quorate_system::metrics::{Kind, single};
use quorate_types::{Refusal, Request, Wire as _};
use serde_json::json;
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// How long a request waits for its final receipt.
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// Connects the gateway to a running sequencer.
#[derive(Clone, Debug)]
pub(super) struct SequencerFront {
    handle: Handle,
    policy: Arc<Policy>,
    name: Arc<str>,
}

impl SequencerFront {
    pub(super) fn new(handle: Handle, policy: Arc<Policy>, name: String) -> Self {
        Self { handle, policy, name: name.into() }
    }

    async fn receipt(&self, id: &str) -> Result<SequencerPage, Refusal> {
        let unknown =
            || codes::NOT_FOUND.refusal("this sequencer answered no request with this id");
        let id = RequestId::parse(id).ok_or_else(unknown)?;
        match self.handle.request_status(id).await {
            RequestStatus::Unknown => Err(unknown()),
            RequestStatus::Unconfirmed => Err(unconfirmed()),
            RequestStatus::Final(receipt) => Ok(page(200, TEXT, receipt.text())),
            RequestStatus::Pending(position) => {
                let body = json!({ "state": "pending", "id": id.to_string(), "place": position });
                Ok(page(202, JSON, body.to_string()))
            }
        }
    }

    async fn outcome(&self, position: &str) -> Result<SequencerPage, Refusal> {
        let unknown = || codes::NOT_FOUND.refusal("this sequencer has no proof for that position");
        let outcome = self.handle.quorum_outcome(position.parse().map_err(|_| unknown())?).await;
        let body = outcome.ok_or_else(unknown)?.to_wire().into();
        Ok(SequencerPage { status: 200, content_type: "application/octet-stream", body })
    }

    async fn status(&self) -> Result<SequencerStatus, Refusal> {
        let status = self.handle.status().await;
        status.ok_or_else(|| codes::NOT_READY.refusal("the sequencer is stopping"))
    }

    async fn ready(&self) -> Result<SequencerPage, Refusal> {
        let SequencerStatus { role, difference, .. } = self.status().await?;
        match (role, difference) {
            (_, Some(difference)) => Err(codes::NOT_READY.refusal(difference.reason())),
            (Role::Leading, _) => Ok(page(200, TEXT, "ready\n".to_owned())),
            _ => Err(codes::NOT_READY.refusal(format!("the sequencer is {}", role_name(role)))),
        }
    }

    async fn status_page(&self) -> Result<SequencerPage, Refusal> {
        let status = self.status().await?;
        let SequencerStatus { role, term, leader, paired, soft, settled, .. } = status;
        let mut body = json!({
            "sequencer": &*self.name,
            "origin": self.policy.origin_text(),
            "role": role_name(role),
            "epoch": term,
            "leader": leader,
            "paired": paired,
            "soft": soft,
            "final": settled,
            "unposted_bytes": status.unposted_bytes,
            "oldest_pending_ms": status.age_ms,
            "layer_version": status.version,
        });
        if let Some(it) = status.difference {
            body["difference"] =
                json!({ "place": it.position, "entry": it.entry.0, "reason": it.reason() });
        }
        Ok(page(200, JSON, body.to_string()))
    }

    async fn metrics(&self) -> Result<SequencerPage, Refusal> {
        let SequencerStatus { role, term, paired, soft, settled, unposted_bytes, age_ms, .. } =
            self.status().await?;
        let gauges = [
            ("leading", "Whether this sequencer orders requests", u64::from(role == Role::Leading)),
            ("paired", "Whether a standby also has every answered request", u64::from(paired)),
            ("epoch", "The leader's term", term),
            ("soft_height", "Positions that are ordered", soft),
            ("final_height", "Positions that a quorum has executed", settled),
            ("unposted_bytes", "Bytes of records that no quorum has executed yet", unposted_bytes),
            ("oldest_pending_milliseconds", "Age of the oldest position that is not final", age_ms),
        ];
        let mut text = String::new();
        for (name, help, value) in gauges {
            let name = format!("quorate_layer2_{name}");
            single(&mut text, &name, Kind::Gauge, &format!("{help}."), value);
        }
        Ok(page(200, "text/plain; version=0.0.4; charset=utf-8", text))
    }
}

impl quorate_gateway::Sequencer for SequencerFront {
    async fn send(&self, request: Request, settled: bool) -> Result<SequencerResponse, Refusal> {
        let retry = settled.then(|| request.clone());
        let mut answer = self.handle.submit(request).await?;
        let mut headers = Vec::new();
        if let Some(request) = retry {
            let waited = timeout(FINAL_TIMEOUT, self.handle.wait_final(answer.id)).await;
            let status = waited.ok().flatten().ok_or_else(|| {
                let detail = format!(
                    "answered by the sequencer, and not yet proven; ask for receipt/{} later",
                    answer.id
                );
                Refusal::new(504, "layer2-not-final", detail)
            })?;
            let RequestStatus::Final(receipt) = status else { return Err(unconfirmed()) };
            if (receipt.place, receipt.time) != (answer.receipt.place, answer.receipt.time) {
                // The first response was rolled back, and the request was ordered again.
                answer = self.handle.submit(request).await?;
            }
            headers.push(("quorate-final", format!(":{}:", STANDARD.encode(receipt.text()))));
        }
        headers.push(("quorate-soft", answer.receipt.value()));
        Ok(SequencerResponse { response: answer.response, receipt_headers: headers })
    }

    async fn page(&self, path: &str) -> Result<SequencerPage, Refusal> {
        match path.split_once('/') {
            Some(("receipt", id)) => self.receipt(id).await,
            Some(("outcome", position)) => self.outcome(position).await,
            None if path == "policy" => Ok(page(200, TEXT, self.policy.text().to_owned())),
            None if path == "status" => self.status_page().await,
            None if path == "readyz" => self.ready().await,
            None if path == "metrics" => self.metrics().await,
            _ => Err(codes::NOT_FOUND.refusal(format!("a sequencer has no page {path}"))),
        }
    }
}

fn page(status: u16, content_type: &'static str, body: String) -> SequencerPage {
    SequencerPage { status, content_type, body: body.into() }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Looking(_) => "starting",
        Role::Claiming => "taking over",
        Role::Leading => "leading",
        Role::Following => "standby",
        Role::Broken => "broken: the quorum computed something else",
    }
}

//! A sequencer's HTTP interface: responses with receipts, status pages, and new program versions.

use super::{
    events::{Events, NodeStatus},
    report::{self, role_name},
    waiters::Awaited,
};
use crate::{api::backend::blocking, program::deploy, status::disk_use::DiskUse};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_config::SequencerConfig;
use quorate_crypto::SecretKey;
use quorate_gateway::{
    Audience, NewVersion, Sequencer, SequencerOperations, SequencerPage, SequencerResponse,
    StagedVersion, codes,
};
use quorate_host::{DiskMargin, program};
use quorate_proof::{Policy, PolicyChain};
use quorate_rollup::{
    record::RequestId,
    sequencer::{InstanceStatus, RequestStatus, Role, SequencerStatus, unconfirmed},
    signatures::ClientSignatures,
};
use quorate_store::versions::ProgramVersions;
use quorate_types::{Committee, Refusal, Request, Wire as _};
use serde_json::json;
use std::{ops::Deref, sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// How long a request waits for its final receipt.
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);

const UNKNOWN_ID: &str = "this sequencer knows no request with this id; it keeps only recent ones";

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// Connects the listeners to a running sequencer. Clones share it.
#[derive(Clone)]
pub(super) struct Front(Arc<FrontParts>);

/// The components that a [`Front`] reads from and submits to.
pub(super) struct FrontParts {
    pub(super) events: Events,
    pub(super) policy: Policy,
    /// The sequencer's name in the policy.
    pub(super) name: String,
    /// The configuration in the newest epoch.
    pub(super) config: watch::Receiver<SequencerConfig>,
    /// The key with which the operator signs its requests.
    pub(super) seal: SecretKey,
    /// The store of the service's program, if it is one.
    pub(super) versions: Option<ProgramVersions>,
    pub(super) disk_margin: DiskMargin,
    pub(super) disk_use: DiskUse,
    /// Shares its verdicts with the sequencer's executor.
    pub(super) signatures: ClientSignatures,
}

impl Deref for Front {
    type Target = FrontParts;

    fn deref(&self) -> &FrontParts {
        &self.0
    }
}

impl Front {
    pub(super) fn new(parts: FrontParts) -> Self {
        Self(Arc::new(parts))
    }

    fn policies(&self) -> Arc<PolicyChain> {
        self.config.borrow().policies.clone()
    }

    fn replicas(&self) -> Committee {
        self.config.borrow().committee
    }

    async fn receipt(&self, id: &str) -> Result<SequencerPage, Refusal> {
        let unknown = || codes::NOT_FOUND.refusal(UNKNOWN_ID);
        let id = RequestId::parse(id).ok_or_else(unknown)?;
        match self.events.request_status(id).await {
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
        let outcome = self.events.quorum_outcome(position.parse().map_err(|_| unknown())?).await;
        let body = outcome.ok_or_else(unknown)?.to_wire().into();
        Ok(SequencerPage { status: 200, content_type: "application/octet-stream", body })
    }

    async fn status(&self) -> Result<NodeStatus, Refusal> {
        let status = self.events.status().await;
        status.ok_or_else(|| codes::NOT_READY.refusal("the sequencer is stopping"))
    }

    async fn ready(&self) -> Result<SequencerPage, Refusal> {
        check_role(&self.status().await?.sequencer, false)?;
        Ok(page(200, TEXT, "ready\n".to_owned()))
    }

    async fn status_page(&self, audience: Audience) -> Result<SequencerPage, Refusal> {
        let origin = self.policy.origin_text();
        let status = self.status().await?;
        let epoch = self.policies().epoch().0;
        let mut report = report::status(&self.name, origin, epoch, self.replicas().n(), &status);
        if let Some((versions, instance)) = self.versions.as_ref().zip(report.instance.as_mut()) {
            let version = status.sequencer.instance.and_then(|it| it.version);
            let rules = instance.rules.insert(program::report::status(versions, version, audience));
            let names_paths = audience != Audience::Public;
            rules.warnings.extend(
                quorate_host::program::SystemChanges::at_last_start(versions, version)
                    .warning(names_paths),
            );
            rules.warnings.extend(self.disk_margin.warning());
        }
        Ok(page(200, JSON, json!(report.shown_to(audience)).to_string()))
    }

    async fn metrics(&self) -> Result<SequencerPage, Refusal> {
        let front = self.clone();
        let disk = blocking(move || front.disk_use.bytes()).await?;
        let text = report::metrics(self.replicas(), &self.status().await?, disk);
        Ok(page(200, "text/plain; version=0.0.4; charset=utf-8", text))
    }
}

/// Checks that the sequencer leads. With `or_standby`, a paired standby or a spare passes too.
fn check_role(status: &SequencerStatus, or_standby: bool) -> Result<(), Refusal> {
    let problem = status.instance.as_ref().and_then(|it| it.problem.as_ref());
    if let Some(problem) = problem.filter(|_| status.role == Role::Leading) {
        return Err(
            codes::NOT_READY.refusal(format!("its instance does not serve: {}", problem.code))
        );
    }
    let reason = match (status.role, &status.difference) {
        (_, Some(difference)) => difference.reason(),
        (Role::Leading, _) => return Ok(()),
        (Role::Spare, _) if or_standby => return Ok(()),
        (Role::Following, _) if or_standby && status.paired => return Ok(()),
        (Role::Following, _) if or_standby => "the standby is not paired yet".to_owned(),
        (role, _) => format!("the sequencer is {}", role_name(role)),
    };
    Err(codes::NOT_READY.refusal(reason))
}

impl SequencerOperations for Front {
    async fn status_for(&self, audience: Audience) -> Result<SequencerPage, Refusal> {
        self.status_page(audience).await
    }

    async fn in_service(&self, audience: Audience) -> Result<(), Refusal> {
        let status = self.status().await?.sequencer;
        check_role(&status, true)?;
        // An operator who restarts one sequencer after the other must wait for the program too.
        let is_down = |it: &InstanceStatus| it.next.is_none() || it.is_down;
        let Some(down) = status.instance.filter(is_down) else { return Ok(()) };
        let starting = || "the service's program is starting or being restored".to_owned();
        let reason = down.problem.map_or_else(starting, |problem| match audience {
            Audience::Public => format!("its instance does not serve: {}", problem.code),
            _ => problem.reason,
        });
        Err(codes::NOT_READY.refusal(reason))
    }

    async fn deploy(&self, new: NewVersion) -> Result<StagedVersion, Refusal> {
        let Some(versions) = self.versions.clone() else {
            let detail = "this sequencer runs no program: its `service` is not `program`";
            return Err(Refusal::new(409, "deploy-no-program", detail));
        };
        if !deploy::is_signed_by(&new, &self.seal.public(), self.policy.origin_text()) {
            let detail = "deploying a program needs the sequencer's keys";
            return Err(Refusal::new(403, "deploy-not-signed", detail));
        }
        deploy::check_form(&new, true)?;
        // This is the version that runs, or the one that the log names and the sequencer lacks.
        let required = self.status().await?.sequencer.instance.and_then(|it| it.version);
        let (version, is_new) =
            deploy::store(versions, new, required.into_iter().collect(), None).await?;
        let is_running = required == Some(version);
        Ok(StagedVersion { version: version.to_string(), is_new, is_running, ..Default::default() })
    }
}

impl Sequencer for Front {
    async fn send(&self, request: Request, settled: bool) -> Result<SequencerResponse, Refusal> {
        if request.body.len() > quorate_rollup::thresholds::INLINE_BYTES_MAX {
            crate::api::repeated::check_may_be_forced(&request)?;
        }
        // The sequencer's thread then finds the verdict, and answers a wrong signature itself.
        self.signatures.verify(&request);
        let retry = settled.then(|| request.clone());
        let mut answer = self.events.submit(request).await?;
        let mut headers = Vec::new();
        if let Some(request) = retry {
            let awaited = Awaited { id: answer.id, position: answer.receipt.place };
            let waited = timeout(FINAL_TIMEOUT, self.events.wait_final(awaited)).await;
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
                answer = self.events.submit(request).await?;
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
            None if path == "policy" => {
                Ok(page(200, TEXT, self.policies().newest().text().to_owned()))
            }
            None if path == "policies" => Ok(page(200, TEXT, self.policies().text())),
            None if path == "status" => {
                let audience = Audience::of_gateway(self.config.borrow().publishes_requests());
                self.status_page(audience).await
            }
            None if path == "readyz" => self.ready().await,
            None if path == "metrics" => self.metrics().await,
            _ => Err(codes::NOT_FOUND.refusal(format!("a sequencer has no page {path}"))),
        }
    }
}

fn page(status: u16, content_type: &'static str, body: String) -> SequencerPage {
    SequencerPage { status, content_type, body: body.into() }
}

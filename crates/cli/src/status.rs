//! Fetches the status of a replica or a sequencer, and describes what several commands print of it.

use crate::{Failure, http};
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::{
    DeploymentStatus, LaneSummary, Layer2Status, SequencerReport, SequencerStatus, Status,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt::Write as _;

/// Fetches a replica's status from its gateway or its operations listener.
pub(crate) async fn fetch(
    authorities: &Authorities,
    endpoint: &Endpoint,
) -> Result<Status, Failure> {
    let document = fetch_document(authorities, endpoint).await?;
    if is_sequencer(&document) {
        let message = format!("{endpoint} is a sequencer, but this command needs a replica");
        return Err(Failure::usage("status-is-sequencer", message)
            .hint("name a replica's gateway or operations listener"));
    }
    parse(document, endpoint)
}

/// Fetches a sequencer's status from its gateway or its operations listener.
pub(crate) async fn fetch_sequencer(
    authorities: &Authorities,
    endpoint: &Endpoint,
) -> Result<SequencerReport, Failure> {
    parse(fetch_document(authorities, endpoint).await?, endpoint)
}

pub(crate) fn is_sequencer(document: &Value) -> bool {
    document.get("sequencer").is_some()
}

/// Parses a status document that came from `endpoint`.
pub(crate) fn parse<T: DeserializeOwned>(
    document: Value,
    endpoint: &Endpoint,
) -> Result<T, Failure> {
    serde_json::from_value(document)
        .map_err(|error| Failure::failed("status-malformed", format!("{endpoint}: {error}")))
}

/// Fetches the status document of a gateway or an operations listener.
///
/// The gateway's path is tried first, because a gateway would pass `/status` to the service.
pub(crate) async fn fetch_document(
    authorities: &Authorities,
    endpoint: &Endpoint,
) -> Result<Value, Failure> {
    let mut response = http::get(authorities, endpoint, "/.well-known/quorate/status").await?;
    if response.status == 404 {
        response = http::get(authorities, endpoint, "/status").await?;
    }
    if response.status != 200 {
        return Err(http::unexpected(endpoint, &response));
    }
    serde_json::from_slice(&response.body).map_err(|error| {
        Failure::failed("status-malformed", format!("{endpoint}: {error}"))
            .hint("is this a gateway or an operations listener of Quorate?")
    })
}

/// Describes the lanes that have a problem. Returns `None` if the engine has no lanes.
pub(crate) fn lanes_text(lanes: &[LaneSummary]) -> Option<String> {
    let problem = |&LaneSummary { owner, leader, probation, .. }: &LaneSummary| match leader {
        None => Some(format!("r{owner}'s lane is changing its view")),
        Some(leader) if leader != owner => Some(format!("r{owner}'s lane is led by r{leader}")),
        _ if probation > 0 => {
            Some(format!("r{owner}'s lane is on probation for {probation} batches"))
        }
        _ => None,
    };
    let led = lanes.iter().filter(|lane| lane.leader == Some(lane.owner)).count();
    let all = format!("{led} of {} led by their owners", lanes.len());
    let parts = [all].into_iter().chain(lanes.iter().filter_map(problem));
    (!lanes.is_empty()).then(|| parts.collect::<Vec<_>>().join("; "))
}

/// Describes which sequencer leads layer 2, and which one is the standby.
pub(crate) fn leader_text(layer2: &Layer2Status) -> String {
    let is_unknown = |it: &SequencerStatus| it.error.as_deref() == Some(SequencerStatus::NOT_ASKED);
    let silence =
        |it: &SequencerStatus| if is_unknown(it) { SequencerStatus::NOT_ASKED } else { "SILENT" };
    let role = |it: &SequencerStatus| it.role.as_deref().unwrap_or(silence(it)).to_owned();
    let Some(leader) = &layer2.leader else {
        let members = layer2.sequencers.iter().map(|it| format!("{} {}", it.name, role(it)));
        let state =
            if layer2.sequencers.iter().any(is_unknown) { "not known yet" } else { "NOBODY LEADS" };
        return format!("{state}: {}", members.collect::<Vec<_>>().join(", "));
    };
    let others = layer2.sequencers.iter().filter(|it| it.name != *leader);
    let others = others.map(|it| format!(", {} {}", it.name, role(it))).collect::<String>();
    let alone = if layer2.paired { "" } else { ", alone" };
    format!("{leader} leads in term {}{alone}{others}", layer2.term)
}

/// Describes the progress of both layers.
pub(crate) fn heights_text(layer2: &Layer2Status) -> String {
    let Layer2Status { soft, settled, unposted_bytes, oldest_pending_ms, .. } = layer2;
    let unposted = match soft.saturating_sub(*settled) {
        0 => "all of it final".to_owned(),
        pending => {
            format!(
                "{pending} not final: {unposted_bytes} bytes, the oldest {oldest_pending_ms} ms"
            )
        }
    };
    format!("soft height {soft}, final height {settled}, {unposted}")
}

/// Describes in one line which replicas accept which version.
pub(crate) fn acceptances_text(status: &DeploymentStatus) -> String {
    let mut versions: Vec<_> = status.accepted.iter().map(|it| &it.version).collect();
    versions.sort();
    versions.dedup();
    let mut out = String::new();
    for version in versions {
        let replicas = status.accepted.iter().filter(|it| it.version == *version);
        let replicas: Vec<_> = replicas.map(|it| format!("r{}", it.replica)).collect();
        let name =
            if version.is_empty() { "a version" } else { version.get(..16).unwrap_or(version) };
        let _ = write!(out, "{name} by {}; ", replicas.join(", "));
    }
    let _ = write!(out, "{} of them are needed", status.needed);
    if let Some(sites) = status.needed_sites {
        let _ = write!(out, ": {} in each of {sites} sites", status.needed / sites.max(1));
    }
    out
}

/// Returns whether an item of `divergent` only says that a replica's instance did not answer.
pub(crate) fn is_silent(evidence: &Value) -> bool {
    evidence["copy"] == "silent"
}

/// Summarises the evidence against a replica, or how its instance differed from the others.
pub(crate) fn evidence_text(evidence: &Value) -> String {
    if let Some(kind) = evidence.get("copy").and_then(Value::as_str) {
        let slot = evidence.get("slot").map_or("?".to_owned(), Value::to_string);
        let kind = if kind == "silent" { "gave no answer" } else { "answered differently" };
        return format!("its instance of the service {kind} in slot {slot}");
    }
    let charge = evidence.get("charge").and_then(Value::as_str);
    let messages = evidence.get("messages").and_then(Value::as_array).map_or(0, Vec::len);
    match charge {
        Some(charge) => format!("{charge}, proven by {messages} messages (see --output json)"),
        None => evidence.to_string(),
    }
}

/// Describes the epoch, and whether a change of members is open.
pub(crate) fn epoch_text(status: &Status) -> String {
    let open = if status.proposals.is_empty() {
        ""
    } else {
        ", a change is proposed (`quorate proposals`)"
    };
    format!("{}{open}", status.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn layer_2_is_described_in_two_lines() {
        let sequencer = |name: &str, role: Option<&str>| SequencerStatus {
            name: name.to_owned(),
            url: String::new(),
            role: role.map(str::to_owned),
            error: None,
        };
        let mut layer2 = Layer2Status {
            leader: Some("s0".to_owned()),
            term: 2,
            paired: true,
            soft: 120,
            settled: 118,
            unposted_bytes: 900,
            oldest_pending_ms: 40,
            sequencers: vec![sequencer("s0", Some("leading")), sequencer("s1", Some("standby"))],
        };
        assert_eq!(leader_text(&layer2), "s0 leads in term 2, s1 standby");
        let heights = "soft height 120, final height 118, 2 not final: 900 bytes, the oldest 40 ms";
        assert_eq!(heights_text(&layer2), heights);
        (layer2.paired, layer2.settled, layer2.sequencers[1].role) = (false, 120, None);
        assert_eq!(leader_text(&layer2), "s0 leads in term 2, alone, s1 SILENT");
        assert_eq!(heights_text(&layer2), "soft height 120, final height 120, all of it final");
        layer2.leader = None;
        assert_eq!(leader_text(&layer2), "NOBODY LEADS: s0 leading, s1 SILENT");
        layer2.sequencers[1].error = Some(SequencerStatus::NOT_ASKED.to_owned());
        assert_eq!(leader_text(&layer2), "not known yet: s0 leading, s1 not asked yet");
    }

    #[test]
    fn only_lanes_with_a_problem_are_named() {
        let lane = |owner, leader, probation| LaneSummary {
            owner,
            view: 0,
            leader,
            batches: 9,
            probation,
        };
        let lanes =
            [lane(0, Some(0), 0), lane(1, None, 0), lane(2, Some(3), 5), lane(3, Some(3), 7)];
        let text = "2 of 4 led by their owners; r1's lane is changing its view; r2's lane is led \
                    by r3; r3's lane is on probation for 7 batches";
        assert_eq!((lanes_text(&lanes).as_deref(), lanes_text(&[])), (Some(text), None));
    }

    #[test]
    fn evidence_is_distinguished_from_an_instance_that_differs() {
        let evidence = json!({ "charge": "double-vote", "messages": ["", ""] });
        assert_eq!(
            evidence_text(&evidence),
            "double-vote, proven by 2 messages (see --output json)"
        );
        let instance = |kind: &str| evidence_text(&json!({ "copy": kind, "slot": 7 }));
        assert_eq!(
            instance("differs"),
            "its instance of the service answered differently in slot 7"
        );
        assert_eq!(instance("silent"), "its instance of the service gave no answer in slot 7");
    }
}

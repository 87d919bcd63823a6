//! `quorate status URL`.

mod sandbox;

use super::{block_on, curl::parse_url};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    http,
    trust::CacertArgument,
};
use quorate_client::{Authorities, Endpoint};
use quorate_config::AnswerRules;
use quorate_gateway::{
    DeploymentStatus, InstanceStatus, Lane, Layer2Status, LogStatus, SequencerStatus, Status,
};
use quorate_types::FaultModel;
use serde_json::Value;
use std::fmt::Write as _;

/// From how much on it is said that the agreed time is ahead of a clock.
const AHEAD_MS_TOLD: u64 = 5_000;

/// Arguments.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate status http://127.0.0.1:7400\n  \
    quorate status --output json http://127.0.0.1:7500\n\n\
    A status is one replica's word about itself and the others; nothing proves it.")]
pub(crate) struct StatusCommand {
    #[command(flatten)]
    cacert: CacertArgument,
    /// A gateway, an operations listener, or a sequencer
    #[arg(default_value = "http://127.0.0.1:7400")]
    url: String,
}

impl StatusCommand {
    /// Shows it.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let endpoint = parse_url(&self.url)?.endpoint;
        let authorities = self.cacert.authorities();
        let document = block_on(document(&authorities, &endpoint))??;
        if console.is_json() {
            console.json(&document);
        } else if document.get("sequencer").is_some() {
            console.line(sequencer_text(&document).trim_end());
        } else {
            console.line(text(&parse(document, &endpoint)?).trim_end());
        }
        Ok(Exit::Done)
    }
}

/// The status that a gateway or an operations listener tells.
pub(crate) async fn of(authorities: &Authorities, endpoint: &Endpoint) -> Result<Status, Failure> {
    parse(document(authorities, endpoint).await?, endpoint)
}

fn parse(document: Value, endpoint: &Endpoint) -> Result<Status, Failure> {
    serde_json::from_value(document)
        .map_err(|error| Failure::failed("status-malformed", format!("{endpoint}: {error}")))
}

/// The status document of a gateway or of an operations listener.
///
/// The gateway's place is asked first: on a gateway, `/status` is the service's and would be
/// ordered.
pub(crate) async fn document(
    authorities: &Authorities,
    endpoint: &Endpoint,
) -> Result<Value, Failure> {
    let mut response =
        http::fetch_with(authorities, endpoint, "/.well-known/quorate/status").await?;
    if response.status == 404 {
        response = http::fetch_with(authorities, endpoint, "/status").await?;
    }
    if response.status != 200 {
        return Err(http::unexpected(endpoint, &response));
    }
    serde_json::from_slice(&response.body).map_err(|error| {
        Failure::failed("status-malformed", format!("{endpoint}: {error}"))
            .hint("is this a gateway or an operations listener of Quorate?")
    })
}

/// What the cluster trusts beside its quorum, if anything.
fn trusted(status: &Status) -> Option<&'static str> {
    let what = "a counter beside each replica, which never certifies two votes for one place";
    (status.fault_model == FaultModel::Hybrid.as_str()).then_some(what)
}

fn text(status: &Status) -> String {
    let mut out = String::new();
    let mut line = |name: &str, value: String| {
        let name = if name.is_empty() { String::new() } else { format!("{name}:") };
        let _ = writeln!(out, "{name:<14}{value}");
    };
    let development = if status.development { ", development keys" } else { "" };
    line("replica", format!("r{} of {}", status.replica, status.replicas));
    line("origin", format!("{}{development}", status.origin));
    line("engine", format!("{} ({})", status.engine, status.fault_model));
    trusted(status).into_iter().for_each(|what| line("trusts", what.to_owned()));
    line("service", status.service.clone());
    line("ready", ready_text(status));
    line("view", format!("{} (primary r{})", status.view, status.primary));
    lanes_text(&status.lanes).into_iter().for_each(|lanes| line("lanes", lanes));
    line("height", format!("{} (lag {})", status.height, status.lag));
    line(
        "last head",
        status
            .last_head
            .as_ref()
            .map_or("none".to_owned(), |head| format!("{} entries, root {}", head.size, head.root)),
    );
    let peers = status
        .peers
        .iter()
        .map(|peer| format!("r{} {}", peer.id, if peer.connected { "up" } else { "DOWN" }));
    line("peers", peers.collect::<Vec<_>>().join(", "));
    match status.divergent.as_slice() {
        [] => line("divergent", "none".to_owned()),
        divergent => {
            for one in divergent {
                line("DIVERGENT", format!("r{}: {}", one.id, charge(&one.evidence)));
            }
        }
    }
    for one in &status.acknowledged {
        line("acknowledged", format!("r{}: {}", one.id, charge(&one.evidence)));
    }
    // Clocks differ a little, and the fastest ones lead.
    if let Some(ahead) = status.agreed_time_ahead_ms.filter(|ahead| *ahead > AHEAD_MS_TOLD) {
        line("agreed time", ahead_text(status.replica, ahead));
    }
    if let Some(InstanceStatus { url, standing, next, reason, .. }) = &status.instance {
        let next = next.map_or(String::new(), |next| format!(", before entry {next}"));
        line("copy", format!("{url}, {standing}{next}"));
        for reason in reason.iter().flat_map(|reason| reason.lines()) {
            line("", reason.to_owned());
        }
    }
    sandbox::lines(status).into_iter().for_each(|(name, value)| line(name, value));
    let layer2 = |it| [("layer 2", leader_text(it)), ("", heights_text(it))];
    let layer2 = status.layer2.iter().flat_map(layer2);
    for (name, value) in status.deployment.iter().flat_map(deployment).chain(layer2) {
        line(name, value);
    }
    if let Some(answers) = &status.answers {
        line("answers", AnswerRules::from(answers).to_string());
    }
    if let Some(LogStatus { kept_from, reason, .. }) = &status.log {
        line("log", format!("requests and answers from entry {kept_from} on"));
        if let Some(reason) = reason {
            line("", format!("not pruned: {reason}"));
        }
    }
    line("version", status.version.clone());
    out
}

/// What a sequencer of layer 2 says of itself.
fn sequencer_text(status: &Value) -> String {
    let line = |(name, pointer): (&str, &str)| {
        let value = status.pointer(pointer)?;
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Some(format!("{name:<14}{value}\n"))
    };
    let lines = [
        ("sequencer:", "/sequencer"),
        ("origin:", "/origin"),
        ("role:", "/role"),
        ("paired:", "/paired"),
        ("soft height:", "/soft"),
        ("final height:", "/final"),
        ("stopped:", "/difference/reason"),
    ];
    lines.into_iter().filter_map(line).collect()
}

fn ready_text(status: &Status) -> String {
    match (&status.reason, status.ready) {
        (_, true) => "yes".to_owned(),
        (Some(reason), false) => format!("no: {reason}"),
        (None, false) => "no".to_owned(),
    }
}

/// Which lanes are not as they should be; `None` where the engine has none.
pub(crate) fn lanes_text(lanes: &[Lane]) -> Option<String> {
    let trouble = |&Lane { owner, leader, probation, .. }: &Lane| match leader {
        None => Some(format!("r{owner}'s changes its view")),
        Some(leader) if leader != owner => Some(format!("r{owner}'s is led by r{leader}")),
        _ if probation > 0 => Some(format!("r{owner}'s is on probation for {probation} batches")),
        _ => None,
    };
    let led = lanes.iter().filter(|lane| lane.leader == Some(lane.owner)).count();
    let all = format!("{led} of {} led by their owners", lanes.len());
    let parts = [all].into_iter().chain(lanes.iter().filter_map(trouble));
    (!lanes.is_empty()).then(|| parts.collect::<Vec<_>>().join("; "))
}

/// Who leads layer 2, and who stands by.
pub(crate) fn leader_text(layer2: &Layer2Status) -> String {
    let role = |it: &SequencerStatus| it.role.clone().unwrap_or_else(|| "SILENT".to_owned());
    let Some(leader) = &layer2.leader else {
        let members = layer2.members.iter().map(|it| format!("{} {}", it.name, role(it)));
        return format!("NOBODY LEADS: {}", members.collect::<Vec<_>>().join(", "));
    };
    let others = layer2.members.iter().filter(|it| it.name != *leader);
    let others = others.map(|it| format!(", {} {}", it.name, role(it))).collect::<String>();
    let alone = if layer2.paired { "" } else { ", alone" };
    format!("{leader} leads in epoch {}{alone}{others}", layer2.epoch)
}

/// How far both layers are.
pub(crate) fn heights_text(layer2: &Layer2Status) -> String {
    let Layer2Status { soft, settled, unposted_bytes, oldest_pending_ms, .. } = layer2;
    let unposted = match soft.saturating_sub(*settled) {
        0 => "all of it final".to_owned(),
        some => {
            format!("{some} not final: {unposted_bytes} bytes, the oldest {oldest_pending_ms} ms")
        }
    };
    format!("soft height {soft}, final height {settled}, {unposted}")
}

/// The version of the program that the service runs, and the one that is proposed.
fn deployment(status: &DeploymentStatus) -> Vec<(&'static str, String)> {
    let decided = status.version.as_ref().zip(status.decided);
    let runs = decided.map(|(version, entry)| format!("{version}, decided by entry {entry}"));
    let proposed = || format!("accepted: {}", super::deploy::accepted(status));
    let proposed = (!status.accepted.is_empty()).then(proposed);
    let lines = [("program", runs), ("deployment", proposed)];
    lines.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// What is said of an agreed time that waits for the clocks.
fn ahead_text(replica: u16, ahead_ms: u64) -> String {
    let seconds = ahead_ms / 1000;
    format!(
        "{} min {} s ahead of r{replica}'s clock: that clock is wrong, or most clocks were ahead \
         once (`quorate explain agreed-time-ahead`)",
        seconds / 60,
        seconds % 60,
    )
}

/// What a replica is charged with, the messages that prove it being for programs; or how its
/// instance of the service stood apart, which proves nothing.
pub(crate) fn charge(evidence: &Value) -> String {
    if let Some(how) = evidence.get("copy").and_then(Value::as_str) {
        let slot = evidence.get("slot").map_or("?".to_owned(), Value::to_string);
        let how = if how == "silent" { "gave no answer" } else { "answered otherwise" };
        return format!("its instance of the service {how} in slot {slot}");
    }
    let charge = evidence.get("charge").and_then(Value::as_str);
    let messages = evidence.get("messages").and_then(Value::as_array).map_or(0, Vec::len);
    match charge {
        Some(charge) => format!("{charge}, proven by {messages} messages (see --output json)"),
        None => evidence.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn both_layers_are_told_in_two_lines() {
        let member = |name: &str, role: Option<&str>| SequencerStatus {
            name: name.to_owned(),
            url: String::new(),
            role: role.map(str::to_owned),
        };
        let mut layer2 = Layer2Status {
            leader: Some("s0".to_owned()),
            epoch: 2,
            paired: true,
            soft: 120,
            settled: 118,
            unposted_bytes: 900,
            oldest_pending_ms: 40,
            members: vec![member("s0", Some("leading")), member("s1", Some("standby"))],
        };
        assert_eq!(leader_text(&layer2), "s0 leads in epoch 2, s1 standby");
        let heights = "soft height 120, final height 118, 2 not final: 900 bytes, the oldest 40 ms";
        assert_eq!(heights_text(&layer2), heights);
        (layer2.paired, layer2.settled, layer2.members[1].role) = (false, 120, None);
        assert_eq!(leader_text(&layer2), "s0 leads in epoch 2, alone, s1 SILENT");
        assert_eq!(heights_text(&layer2), "soft height 120, final height 120, all of it final");
        layer2.leader = None;
        assert_eq!(leader_text(&layer2), "NOBODY LEADS: s0 leading, s1 SILENT");
    }

    #[test]
    fn lanes_are_named_where_something_is_wrong_with_them() {
        let lane =
            |owner, leader, probation| Lane { owner, view: 0, leader, batches: 9, probation };
        let lanes =
            [lane(0, Some(0), 0), lane(1, None, 0), lane(2, Some(3), 5), lane(3, Some(3), 7)];
        let text = "2 of 4 led by their owners; r1's changes its view; r2's is led by r3; \
                    r3's is on probation for 7 batches";
        assert_eq!((lanes_text(&lanes).as_deref(), lanes_text(&[])), (Some(text), None));
    }

    #[test]
    fn a_lie_is_told_from_a_copy_that_stands_apart() {
        let lie = json!({ "charge": "double-vote", "messages": ["", ""] });
        assert_eq!(charge(&lie), "double-vote, proven by 2 messages (see --output json)");
        let apart = |how: &str| charge(&json!({ "copy": how, "slot": 7 }));
        assert_eq!(apart("differs"), "its instance of the service answered otherwise in slot 7");
        assert_eq!(apart("silent"), "its instance of the service gave no answer in slot 7");
    }
}

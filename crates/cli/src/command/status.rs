//! `quorate status URL`: shows the status of a replica or a sequencer.

mod check;
mod mail;
mod outbox;
mod sandbox;
mod sequencer;

use crate::{
    Console, Exit, Failure,
    groups::{self, GroupSummary},
    own_member,
    runtime::block_on,
    sites,
    status::{
        acceptances_text, evidence_text, fetch_document, heights_text, is_sequencer, is_silent,
        lanes_text, leader_text, parse,
    },
    trust::CacertArgument,
};
use quorate_config::AnswerRules;
use quorate_gateway::{
    CheckpointVotes, DivergentReplica, InstanceStatus, Layer2Status, LogStatus, PeerStatus,
    ProgramRules, Status,
};
use quorate_proof::Trust;
use quorate_sandbox::CALLS_UNDETECTED;
use quorate_version::{Profile, UserRules};
use std::{fmt::Write as _, path::PathBuf};

/// The status mentions the agreed time only if it is further ahead of the clock than this.
const AHEAD_MS_MIN: u64 = 5_000;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate status http://127.0.0.1:7400\n  \
    quorate status --config replica/quorate.toml --check\n  \
    quorate status --output json http://127.0.0.1:7500\n\n\
    A status is one replica's own view of itself and the others. It carries no proof.")]
pub(crate) struct StatusCommand {
    #[command(flatten)]
    cacert: CacertArgument,
    /// A gateway, an operations listener, or a sequencer [default: the member that $QUORATE_CONFIG
    /// names, or else `http://127.0.0.1:7400`]
    url: Option<String>,
    /// The member's quorate.toml, in place of a URL [default: $QUORATE_CONFIG]
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    config: Option<PathBuf>,
    /// Fail unless the member is ready, votes, and has its instance in step. Wait for this before
    /// you restart the next member
    #[arg(long)]
    check: bool,
}

impl StatusCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let config = self.config.or_else(own_member::config);
        let endpoint = own_member::endpoint(self.url.as_deref(), config.as_deref())?;
        let authorities = self.cacert.authorities();
        let mut document = block_on(fetch_document(&authorities, &endpoint))??;
        let listed: Vec<_> = serde_json::from_value(document["groups"].clone()).unwrap_or_default();
        let groups = block_on(groups::survey(&authorities, &listed))?;
        if !groups.is_empty() {
            document["groups"] = serde_json::json!(groups);
        }
        let obstacle = check::obstacle(&document);
        if console.is_json() {
            console.json(&document);
        } else if is_sequencer(&document) {
            console.line(sequencer::text(&parse(document, &endpoint)?).trim_end());
        } else {
            console.line(text(&parse(document, &endpoint)?, &groups).trim_end());
        }
        if self.check
            && let Some(obstacle) = obstacle
        {
            return Err(Failure::failed("check-failed", obstacle)
                .hint("restart no other member until this check passes"));
        }
        Ok(Exit::Done)
    }
}

/// Returns what the cluster trusts besides its quorum, if anything.
fn trust_assumption(status: &Status) -> Option<String> {
    if let Some(committee) = sites::committee(status).filter(|it| it.has_sites()) {
        let (f, n) = (committee.site().f(), committee.site().n());
        return Some(format!("that no site has more than {f} faulty of its {n} replicas"));
    }
    let assumption = match Trust::from_name(&status.fault_model)? {
        Trust::OrderingGroup => "that less than a third of the ordering group is faulty",
        Trust::Counters => {
            "a counter beside each replica, which never certifies two votes with one counter value"
        }
        _ => return None,
    };
    Some(assumption.to_owned())
}

fn engine_text(status: &Status) -> String {
    let sites = sites::site_of(&status.sites, status.replica).map(|own| {
        let count = status.sites.len();
        format!(", {count} sites of {}; this is {own}", usize::from(status.replicas) / count)
    });
    format!("{} ({}){}", status.engine, status.fault_model, sites.unwrap_or_default())
}

/// Returns a line with each member's name, which earlier releases do not send.
fn name_lines(status: &Status) -> Vec<(&'static str, String)> {
    let mut members = Vec::from_iter(
        status
            .peers
            .iter()
            .map(|peer| (peer.id, &peer.name))
            .chain([(status.replica, &status.name)]),
    );
    members.sort();
    let values = members.into_iter().filter_map(|(id, name)| {
        Some(format!("r{id} {}", crate::members::printable(name.as_ref()?)))
    });
    ["members"].into_iter().chain(std::iter::repeat("")).zip(values).collect()
}

fn round_trips_text(peers: &[PeerStatus]) -> Option<String> {
    let text = |peer: &PeerStatus| Some(format!("r{} {} ms", peer.id, peer.round_trip_ms?));
    let times: Vec<_> = peers.iter().filter_map(text).collect();
    (!times.is_empty()).then(|| times.join(", "))
}

/// A learner's number follows those of the members, and changes when it joins.
fn replica_text(Status { replica, replicas, .. }: &Status) -> String {
    match replica < replicas {
        true => format!("r{replica} of {replicas}"),
        false => format!("not yet a member; the cluster has {replicas}"),
    }
}

fn text(status: &Status, groups: &[GroupSummary]) -> String {
    let mut out = String::new();
    let mut line = |name: &str, value: String| {
        let name = if name.is_empty() { String::new() } else { format!("{name}:") };
        let _ = writeln!(out, "{name:<14}{value}");
    };
    let development = if status.development { ", development keys" } else { "" };
    line("replica", replica_text(status));
    for problem in &status.problems {
        line("PROBLEM", crate::members::printable(&problem.to_string()));
    }
    line("origin", format!("{}{development}", status.origin));
    line("epoch", crate::status::epoch_text(status));
    line("engine", engine_text(status));
    if let Some(assumption) = trust_assumption(status) {
        line("trusts", assumption);
    }
    line("service", status.service.clone());
    line("ready", ready_text(status));
    program_lines(status).into_iter().for_each(|(name, value)| line(name, value));
    if let Some(group) = &status.group {
        line("group", groups::share_text(group, status.group_since));
        line("groups", groups::summary_text(groups));
    }
    line("view", sites::view_text(status.view, status.primary, &status.sites));
    sites::links_text(&status.sites).into_iter().for_each(|links| line("sites", links));
    lanes_text(&status.lanes).into_iter().for_each(|lanes| line("lanes", lanes));
    line("height", format!("{} (lag {})", status.height, status.lag));
    let head = status.last_head.as_ref().map(|it| format!("{} entries, root {}", it.size, it.root));
    line("last head", head.unwrap_or_else(|| "none".to_owned()));
    let peers = status
        .peers
        .iter()
        .map(|peer| format!("r{} {}", peer.id, if peer.connected { "up" } else { "DOWN" }));
    line("peers", peers.collect::<Vec<_>>().join(", "));
    round_trips_text(&status.peers).into_iter().for_each(|times| line("round trips", times));
    name_lines(status).into_iter().for_each(|(label, value)| line(label, value));
    for (name, value) in divergent_lines(&status.divergent, &status.peers) {
        line(name, value);
    }
    for replica in &status.acknowledged {
        line("acknowledged", format!("r{}: {}", replica.id, evidence_text(&replica.evidence)));
    }
    // Clocks always differ a little, and the agreed time follows the fastest.
    if let Some(ahead) = status.agreed_time_ahead_ms.filter(|ahead| *ahead > AHEAD_MS_MIN) {
        line("agreed time", ahead_text(status.replica, ahead));
    }
    if let Some(instance) = &status.instance {
        write_instance(instance, &mut line);
    }
    sandbox::lines(status).into_iter().for_each(|(name, value)| line(name, value));
    for (name, value) in status.layer2.iter().flat_map(layer2_lines) {
        line(name, value);
    }
    if let Some(answers) = &status.answers {
        line("answers", AnswerRules::from(answers).to_string());
    }
    if let Some(LogStatus { kept_from, reason, .. }) = &status.log {
        line("log", format!("requests and answers from entry {kept_from} on"));
        reason.iter().for_each(|it| line("", format!("not pruned: {it}")));
    }
    status.outbox.iter().flat_map(outbox::lines).for_each(|it| line("outbox", it));
    status.mail.iter().flat_map(mail::lines).for_each(|it| line("mail", it));
    line("version", status.version.clone());
    out
}

fn write_instance(instance: &InstanceStatus, mut line: impl FnMut(&str, String)) {
    let InstanceStatus { url, state, next, seconds_left, code, reason, rules, .. } = instance;
    let next = next.map_or(String::new(), |next| format!(", before entry {next}"));
    let left = seconds_left.map_or(String::new(), |it| format!(", about {it} s left"));
    line("instance", format!("{url}, {state}{next}{left}"));
    if let Some(code) = code {
        line("", format!("code: {code}"));
    }
    if let Some(rules) = rules.as_ref().filter(|it| !it.agree.is_empty()) {
        let mut names = [&rules.agree[..], &rules.replace].concat();
        let users = Profile::of_names(&rules.agree).unwrap_or_default().users;
        // Its name would be one long line.
        names.retain(|name| users.is_none() || !name.starts_with("users-"));
        line("", format!("rules: {}", names.join(", ")));
        for text in users.iter().flat_map(UserRules::lines) {
            line("", format!("users: {}", crate::members::printable(&text)));
        }
    }
    let untraced = rules.iter().filter(|it| it.lacks_trace()).map(|_| CALLS_UNDETECTED);
    for note in reason.iter().flat_map(|reason| reason.lines()).chain(untraced) {
        line("", note.to_owned());
    }
    rules.iter().flat_map(|it| &it.warnings).for_each(|it| line("warning", it.to_string()));
}

/// Returns the lines about replicas and instances that differ from the others, or did not answer.
fn divergent_lines(all: &[DivergentReplica], peers: &[PeerStatus]) -> Vec<(&'static str, String)> {
    let (silent, differing): (Vec<_>, Vec<_>) = all.iter().partition(|it| is_silent(&it.evidence));
    let describe = |replica: &DivergentReplica| {
        format!("r{}: {}", replica.id, evidence_text(&replica.evidence))
    };
    let mut lines: Vec<_> =
        differing.into_iter().map(|replica| ("DIVERGENT", describe(replica))).collect();
    if lines.is_empty() {
        lines.push(("divergent", "none".to_owned()));
    }
    for replica in silent {
        let cause = match peers.iter().any(|peer| peer.id == replica.id && !peer.connected) {
            true => "the link to that replica is down",
            false => {
                "this clears once it answers a request, and else that replica's status says why"
            }
        };
        lines.push(("SILENT", format!("{}; {cause}", describe(replica))));
    }
    lines
}

/// Returns the lines about layer 2, with the reason for each sequencer that is silent.
fn layer2_lines(layer2: &Layer2Status) -> Vec<(&'static str, String)> {
    let silent = layer2.sequencers.iter().filter_map(|sequencer| {
        Some((
            "",
            format!("{} at {}: {}", sequencer.name, sequencer.url, sequencer.error.as_ref()?),
        ))
    });
    [("layer 2", leader_text(layer2)), ("", heights_text(layer2))]
        .into_iter()
        .chain(silent)
        .collect()
}

fn ready_text(status: &Status) -> String {
    match (&status.reason, status.ready) {
        (_, true) => "yes".to_owned(),
        (Some(reason), false) => format!("no: {reason}"),
        (None, false) => "no".to_owned(),
    }
}

/// Returns the lines about the program's versions, its checkpoints and the erasure's deadline.
fn program_lines(status: &Status) -> Vec<(&'static str, String)> {
    let instance = status.instance.as_ref();
    let deployment = status.deployment.as_ref();
    let decided = deployment.and_then(|last| last.version.as_ref().zip(last.decided));
    let program = match decided {
        Some((version, entry)) => Some(format!("{version}, decided by entry {entry}")),
        None if status.is_public && instance.is_some_and(|it| it.rules.is_some()) => {
            Some("its version is shown only to the replica's user, on its machine".to_owned())
        }
        None => instance.and_then(|instance| instance.version.clone()),
    };
    let open = deployment.filter(|deployment| !deployment.accepted.is_empty());
    let rules = instance.and_then(|instance| instance.rules.as_ref());
    let days = status.log.as_ref().and_then(|log| log.erase_after_days);
    let rehearsal = status.activity.rehearsal.as_ref();
    let lines = [
        ("program", program),
        ("deployment", open.map(|open| format!("accepted: {}", acceptances_text(open)))),
        ("checkpoints", rules.and_then(checkpoints_text)),
        ("", status.activity.checkpoint_votes.as_ref().map(checkpoint_votes_text)),
        ("rehearsal", rehearsal.map(|it| format!("of {}, for {} s", it.of, it.seconds))),
        ("erasure", days.map(|days| format!("requests are erased after {days} days"))),
    ];
    lines.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

fn checkpoint_votes_text(CheckpointVotes { accepted, needed }: &CheckpointVotes) -> String {
    let voters = Vec::from_iter(accepted.iter().map(|id| format!("r{id}"))).join(", ");
    format!("the next has the votes of {voters}; {needed} are needed")
}

fn checkpoints_text(rules: &ProgramRules) -> Option<String> {
    Some(match (rules.checkpoint_entries?, rules.last_checkpoint) {
        (0, _) => "NONE, so each restart takes longer as the log grows".to_owned(),
        (entries, None) => format!("every {entries} entries"),
        (entries, Some(last)) => format!("every {entries} entries; the last before entry {last}"),
    })
}

/// Describes an agreed time that is ahead of the replica's clock.
fn ahead_text(replica: u16, ahead_ms: u64) -> String {
    let seconds = ahead_ms / 1000;
    format!(
        "{} min {} s ahead of r{replica}'s clock: that clock is wrong, or most clocks were ahead \
         earlier (`quorate explain agreed-time-ahead`)",
        seconds / 60,
        seconds % 60,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_last_checkpoint_is_named_if_there_is_one() {
        let text = |entries: Option<u64>, last: Option<u64>| {
            let rules = json!({
                "agree": [], "warnings": [], "checkpoint_entries": entries, "last_checkpoint": last,
            });
            checkpoints_text(&serde_json::from_value(rules).unwrap())
        };
        assert_eq!(text(None, None), None);
        assert_eq!(text(Some(50), None).unwrap(), "every 50 entries");
        assert_eq!(text(Some(50), Some(53)).unwrap(), "every 50 entries; the last before entry 53");
        assert!(text(Some(0), Some(53)).unwrap().starts_with("NONE"));
    }

    #[test]
    fn an_instance_that_gave_no_answer_is_silent_and_not_divergent() {
        let entry =
            |id, how: &str| DivergentReplica { id, evidence: json!({ "copy": how, "slot": 7 }) };
        let peers = [PeerStatus {
            id: 2,
            name: None,
            connected: false,
            operations: None,
            round_trip_ms: None,
        }];
        let lines = divergent_lines(&[entry(1, "silent"), entry(2, "silent")], &peers);
        assert_eq!(lines[0], ("divergent", "none".to_owned()));
        assert!(lines[1].0 == "SILENT" && lines[1].1.ends_with("that replica's status says why"));
        assert!(lines[2].0 == "SILENT" && lines[2].1.ends_with("that replica is down"));
        assert_eq!(divergent_lines(&[entry(1, "differs")], &peers)[0].0, "DIVERGENT");
    }
}

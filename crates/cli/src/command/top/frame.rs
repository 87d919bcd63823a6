//! Renders a snapshot of the cluster as lines of text.

use super::board::{Accused, ClusterSnapshot, Fork, ReplicaDetails, Row};
use crate::{
    sites::{quorum_text, view_text},
    status::{heights_text, lanes_text, leader_text},
};
use quorate_gateway::SiteStatus;
use std::{collections::BTreeMap, fmt::Write as _};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Style {
    Plain,
    Heading,
    /// The line needs an operator's attention.
    Alarm,
}

/// A line that fits the terminal.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Line {
    pub(super) style: Style,
    pub(super) text: String,
}

/// Renders a snapshot, truncated to the terminal's width and height.
pub(super) fn render(snapshot: &ClusterSnapshot, width: usize, height: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut line = |style, text: String| lines.push(Line { style, text });
    let ClusterSnapshot { origin, engine, fault_model, service, .. } = snapshot;
    let development = if snapshot.development { ", development keys" } else { "" };
    line(Style::Heading, format!("{origin}   {engine} ({fault_model}), {service}{development}"));
    if snapshot.epoch > 0 || !snapshot.proposals.is_empty() {
        line(
            Style::Heading,
            format!("epoch {}, open proposals: {}", snapshot.epoch, snapshot.proposals.len()),
        );
    }
    let (style, text) = summary(snapshot);
    line(style, text);
    problem_lines(snapshot).into_iter().for_each(|text| line(Style::Alarm, text));
    if !snapshot.sites.is_empty() {
        let are_well = snapshot.sites.iter().all(|site| has_quorum(site, snapshot));
        let sites: Vec<_> = snapshot.sites.iter().map(|site| site_text(site, snapshot)).collect();
        line(
            if are_well { Style::Plain } else { Style::Alarm },
            format!("sites: {}", sites.join("   ")),
        );
    }
    for groups in snapshot.groups.chunks(4) {
        let style = if groups.iter().all(|it| it.ready) { Style::Plain } else { Style::Alarm };
        line(style, format!("groups: {}", crate::groups::summary_text(groups)));
    }
    if let Some(lanes) = lanes_text(&snapshot.lanes) {
        line(Style::Plain, format!("lanes: {lanes}"));
    }
    if let Some(layer2) = &snapshot.layer2 {
        let style = if layer2.leader.is_some() { Style::Plain } else { Style::Alarm };
        line(style, format!("layer 2: {}   {}", leader_text(layer2), heights_text(layer2)));
    }
    line(Style::Plain, String::new());
    line(Style::Heading, heading());
    for row in &snapshot.replicas {
        let is_well = |details: &ReplicaDetails| details.ready && details.problems.is_empty();
        line(
            if row.details.as_ref().is_some_and(is_well) { Style::Plain } else { Style::Alarm },
            replica_row(row, snapshot),
        );
    }
    line(Style::Plain, String::new());
    for Fork { size, replicas } in &snapshot.forks {
        let text = format!("report different certified roots at log size {size}");
        line(Style::Alarm, format!("FORK: {} {text}", names(replicas)));
    }
    if snapshot.divergent.iter().all(|accused| accused.is_silent) {
        line(Style::Plain, "divergent: none".to_owned());
    }
    for Accused { id, charge, is_silent, by } in &snapshot.divergent {
        let kind = if *is_silent { "SILENT" } else { "DIVERGENT" };
        line(Style::Alarm, format!("{kind}: r{id}: {charge} (reported by {})", names(by)));
    }
    line(Style::Plain, "press q to quit".to_owned());
    lines.truncate(height);
    for line in &mut lines {
        line.text = fit(&line.text, width);
    }
    lines
}

/// Returns a line for each kind of problem, with the first member's reason.
fn problem_lines(snapshot: &ClusterSnapshot) -> Vec<String> {
    let mut kinds = BTreeMap::new();
    for row in &snapshot.replicas {
        for problem in row.details.iter().flat_map(|details| &details.problems) {
            kinds.entry(&problem.code).or_insert((problem, Vec::new())).1.extend(row.id);
        }
    }
    kinds
        .into_values()
        .map(|(problem, ids)| format!("PROBLEM: {}: {problem}", names(&ids)))
        .collect()
}

/// Returns the line about the whole cluster. It is an alarm if too few replicas are ready.
fn summary(snapshot: &ClusterSnapshot) -> (Style, String) {
    let ClusterSnapshot { ready, members, linked, quorum, view, primary, height, .. } = *snapshot;
    let mut text = format!("{ready} of {members} ready");
    let answering = snapshot.replicas.iter().filter_map(|row| row.details.as_ref());
    let troubled = answering.filter(|details| !details.problems.is_empty()).count();
    if troubled > 0 {
        let _ = write!(text, ", {troubled} with a problem");
    }
    if linked > 0 {
        let _ = write!(text, ", {linked} more connected (pass their URLs to poll them)");
    }
    let sites = snapshot.sites.iter().filter(|site| has_quorum(site, snapshot)).count();
    let (lacks_quorum, quorum) = match snapshot.committee.filter(|it| it.has_sites()) {
        Some(committee) => (sites < committee.site_majority(), quorum_text(committee)),
        None => (ready + linked < quorum, quorum.to_string()),
    };
    if lacks_quorum {
        let _ = write!(text, ", quorum needs {quorum}");
    }
    let view = view_text(view, primary, &snapshot.sites);
    let rate = snapshot.requests_per_second.map_or("-".to_owned(), |rate| format!("{rate:.1}"));
    let _ = write!(text, "   view {view}   height {height}   {rate} requests/s");
    (if lacks_quorum { Style::Alarm } else { Style::Plain }, text)
}

/// Whether enough of a site's replicas are ready, or at least connected if they cannot be polled.
fn has_quorum(site: &SiteStatus, snapshot: &ClusterSnapshot) -> bool {
    let rows =
        snapshot.replicas.iter().filter(|row| row.id.is_some_and(|id| site.replicas.contains(&id)));
    let works = |row: &&Row| {
        row.details.as_ref().map_or(row.url.is_none() && row.linked_by > 0, |it| it.ready)
    };
    snapshot.committee.is_some_and(|it| rows.filter(works).count() >= it.site().quorum())
}

fn site_text(site: &SiteStatus, snapshot: &ClusterSnapshot) -> String {
    let [first, last] = [site.replicas.first(), site.replicas.last()].map(|id| id.unwrap_or(&0));
    let state = if has_quorum(site, snapshot) { "ready" } else { "NOT READY" };
    format!("{} (r{first}-r{last}) {state}", site.name)
}

fn heading() -> String {
    format!(
        "{:<8}{:<6}{:>6} {:>8} {:>10} {:>7} {:>9} {:>6}  {}",
        "REPLICA", "READY", "VIEW", "PRIMARY", "HEIGHT", "LAG", "REQ/S", "LINKS", "LAST HEAD"
    )
}

fn replica_row(row: &Row, snapshot: &ClusterSnapshot) -> String {
    let name = row.id.map_or("?".to_owned(), |id| format!("r{id}"));
    match &row.details {
        Some(details) => answering_row(&name, details, snapshot.time),
        None => silent_row(&name, row),
    }
}

fn answering_row(name: &str, details: &ReplicaDetails, time: u64) -> String {
    let rate = details.requests_per_second.map_or("-".to_owned(), |rate| format!("{rate:.1}"));
    let mut text = format!(
        "{name:<8}{:<6}{:>6} {:>8} {:>10} {:>7} {rate:>9} {:>6}  ",
        if details.ready { "yes" } else { "no" },
        details.view,
        format!("r{}", details.primary),
        details.height,
        details.lag,
        format!("{}/{}", details.peers_up, details.peers),
    );
    match &details.last_head {
        None => text.push_str("none"),
        Some(head) => {
            let root: String = head.root.chars().take(8).collect();
            let age = ago(time.saturating_sub(head.time));
            let _ = write!(text, "{} entries, {root}.., {age}", head.size);
        }
    }
    if let (false, Some(reason)) = (details.ready, &details.reason) {
        let _ = write!(text, "; {reason}");
    }
    text
}

fn silent_row(name: &str, row: &Row) -> String {
    let since = row.age_ms.map_or(String::new(), |age| format!(" (last answer {})", ago(age)));
    let error = row.error.as_deref().unwrap_or_default();
    let url = row.url.as_ref().map_or(String::new(), |url| format!("{url}{since}: "));
    let mut text = format!("{name:<8}{:<6}  {url}{error}", "-");
    if row.id.is_some() {
        let _ = write!(text, "; {} of {} others have a link to it", row.linked_by, row.others);
    }
    text
}

fn names(replicas: &[u16]) -> String {
    replicas.iter().map(|id| format!("r{id}")).collect::<Vec<_>>().join(", ")
}

/// Formats an age, such as `3.4 s ago` or `12 min ago`.
fn ago(ms: u64) -> String {
    match ms {
        0..60_000 => format!("{}.{} s ago", ms / 1000, ms % 1000 / 100),
        60_000..7_200_000 => format!("{} min ago", ms / 60_000),
        _ => format!("{} h ago", ms / 3_600_000),
    }
}

/// Truncates a text to `width`. Replaces control characters, because the text may be untrusted.
fn fit(text: &str, width: usize) -> String {
    let printable = |c: char| if c.is_control() { '?' } else { c };
    if text.chars().count() <= width {
        return text.chars().map(printable).collect();
    }
    let kept = text.chars().take(width.saturating_sub(1)).map(printable);
    kept.chain(std::iter::once('>')).take(width).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_truncated_and_has_no_control_characters() {
        assert_eq!(fit("abc", 3), "abc");
        assert_eq!(fit("abcd", 3), "ab>");
        assert_eq!(fit("abcd", 0), "");
        assert_eq!(fit("a\u{1b}[2Jb", 80), "a?[2Jb");
    }

    #[test]
    fn ages_are_shown_in_suitable_units() {
        let ages = [0, 3_456, 59_999, 60_000, 7_199_999, 7_200_000].map(ago);
        let expected = ["0.0 s", "3.4 s", "59.9 s", "1 min", "119 min", "2 h"];
        assert_eq!(ages.to_vec(), expected.map(|age| format!("{age} ago")));
    }
}

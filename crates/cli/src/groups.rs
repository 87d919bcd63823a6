//! What commands need for a chain with groups: their options, one group's policy, and their status.

use crate::{Console, Failure, arguments::parse_url, status};
use quorate_client::Authorities;
use quorate_config::{Config, GroupPlan};
use quorate_gateway::{GroupGateways, Status};
use quorate_ledger::{FileDisk, policies};
use quorate_proof::{GroupId, GroupOrigin, PolicyChain, PolicyTree, TenantRule};
use serde::Serialize;
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

mod choice;
pub(crate) mod traffic;

pub(crate) use choice::{GroupChoice, group_of, names, origin_for};

/// How long a group's gateways may take to send their status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The time between the two statuses that give a group's rate.
const RATE_PERIOD: Duration = Duration::from_millis(500);

/// The options that divide a new chain into groups.
#[derive(clap::Args)]
pub(crate) struct GroupArguments {
    /// Divide the tenants among this many groups, a power of two. Each has --replicas replicas
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=32))]
    groups: Option<u16>,
    /// With groups, where a request names its tenant: 'path:/shops/{tenant}' or header:NAME
    #[arg(long, value_name = "RULE")]
    by: Option<String>,
    /// With groups, a path that needs no tenant; it may end in *. One group serves all of them
    #[arg(long, value_name = "ROUTE")]
    shared: Vec<String>,
}

impl GroupArguments {
    pub(crate) fn plan(&self) -> GroupPlan {
        GroupPlan { count: self.groups, by: self.by.clone(), shared: self.shared.clone() }
    }

    pub(crate) fn warn_of_patterns(&self, console: &Console) {
        warn_of_patterns(&self.shared, console);
    }

    pub(crate) fn is_given(&self) -> bool {
        self.groups.is_some() || self.by.is_some() || !self.shared.is_empty()
    }

    /// Whether an option differs from those with which a chain was created.
    pub(crate) fn differ(&self, config: &Config) -> bool {
        let Some(table) = &config.local_file().groups else { return self.is_given() };
        let rule = |by: &Option<String>| by.as_ref().map(|by| TenantRule::parse(by, &[]));
        let tree = config.pinned_chain();
        let parts = tree.root().parts().iter();
        self.groups.is_some_and(|it| {
            usize::from(it) != parts.filter(|it| it.group() != Some(GroupId::ORDER)).count()
        }) || self.by.is_some() && rule(&self.by) != rule(&table.by)
            || !self.shared.is_empty() && self.shared != table.shared
    }
}

/// Warns of shared routes that look like patterns or lists. They can never be corrected.
pub(crate) fn warn_of_patterns(shared: &[String], console: &Console) {
    for route in
        shared.iter().filter(|it| it.contains(['{', '<', '[', '(', '|', ',']) || it.contains("/:"))
    {
        let message = format!(
            "--shared {route} is taken literally, and cannot change later; only a final * is a \
             pattern, and each route needs its own --shared"
        );
        console.warning("config-groups", &message);
    }
}

/// Tells the creator of groups what Quorate cannot check.
pub(crate) fn print_conditions(console: &Console) {
    if !console.is_json() {
        console.note(
            "note: a request sees only its own group's data, and nothing detects a program that\n\
             reads another tenant's",
        );
    }
}

impl GroupChoice {
    /// Like [`Self::select_chain`], but a folder of a half names its group itself.
    pub(crate) fn select_for_files(
        &self,
        tree: PolicyTree,
        path: &Path,
        origin: Option<String>,
    ) -> Result<PolicyChain, Failure> {
        let folders = [path.join("log"), path.join("data/log"), path.to_owned()];
        let half = folders
            .iter()
            .filter(|it| it.is_dir())
            .find_map(|it| policies::group(&FileDisk::open(it).ok()?).ok()?);
        let of_half =
            half.map(|group| GroupOrigin { base: tree.root().origin().clone(), group }.to_string());
        self.select_chain(tree, of_half.or(origin).as_deref())
    }
}

/// Asks all gateways of a group. Returns the first status that is ready, or else any, or else an
/// error code.
pub(crate) async fn status_of(
    authorities: &Authorities,
    group: &GroupGateways,
) -> Result<Status, String> {
    let (mut asked, mut found) = (JoinSet::new(), Err("timed-out".to_owned()));
    for url in group.gateways.iter().filter_map(|it| parse_url(it).ok()) {
        let authorities = authorities.clone();
        asked.spawn(timeout(STATUS_TIMEOUT, async move {
            status::fetch(&authorities, &url.endpoint).await
        }));
    }
    while !found.as_ref().is_ok_and(|it: &Status| it.ready)
        && let Some(answer) = asked.join_next().await
    {
        found = match answer {
            Ok(Ok(Ok(status))) if status.group.as_ref() == Some(&group.name) => Ok(status),
            Ok(Ok(Ok(_))) => found.or(Err("group-wrong".to_owned())),
            Ok(Ok(Err(failure))) => found.or(Err(failure.code.to_string())),
            _ => found,
        };
    }
    found
}

/// A group, as one of its gateways reports it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct GroupSummary {
    #[serde(flatten)]
    group: GroupGateways,
    pub(crate) ready: bool,
    answers: bool,
    /// The code for why it does not answer this machine.
    error: Option<String>,
    /// The growth of its log.
    requests_per_second: Option<f64>,
    /// Why it is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The version of its program.
    version: Option<String>,
}

/// Asks every group twice, all at once.
pub(crate) async fn survey(
    authorities: &Authorities,
    groups: &[GroupGateways],
) -> Vec<GroupSummary> {
    let asked = groups.iter().map(|it| summarise(authorities.clone(), it.clone()));
    let mut all = asked.collect::<JoinSet<_>>().join_all().await;
    all.sort_by(|a, b| a.group.name.cmp(&b.group.name));
    all
}

async fn summarise(authorities: Authorities, group: GroupGateways) -> GroupSummary {
    let (first, since) = (status_of(&authorities, &group).await, Instant::now());
    let (error, first) = (first.as_ref().err().cloned(), first.ok());
    let (mut rate, size) = (None, |it: &Status| it.last_head.as_ref().map_or(1, |it| it.size));
    if let Some(first) = first.as_ref().filter(|it| it.ready) {
        sleep(RATE_PERIOD).await;
        let grown = status_of(&authorities, &group)
            .await
            .ok()
            .map(|it| size(&it).saturating_sub(size(first)));
        rate = grown.map(|it| (it as f64 / since.elapsed().as_secs_f64()).round());
    }
    let (answers, ready) = (first.is_some(), first.as_ref().is_some_and(|it| it.ready));
    GroupSummary {
        group,
        ready,
        answers,
        error,
        requests_per_second: rate,
        reason: first.as_ref().and_then(|it| it.reason.clone()),
        version: first.and_then(|it| it.instance?.version),
    }
}

/// Describes all groups in one line. It names their programs' versions if those differ.
pub(crate) fn summary_text(all: &[GroupSummary]) -> String {
    let mut versions = all.iter().filter_map(|it| it.version.as_ref());
    let differ = versions.next().is_some_and(|first| versions.any(|it| it != first));
    let describe = |it: &GroupSummary| {
        let state = match (it.answers, it.ready) {
            (_, true) => format!("ready {}/s", it.requests_per_second.unwrap_or(0.0)),
            (true, false) => {
                format!("NOT READY ({})", it.reason.as_deref().unwrap_or_default().escape_debug())
            }
            (false, false) => {
                format!("UNREACHABLE from here ({})", it.error.as_deref().unwrap_or_default())
            }
        };
        let version =
            it.version.as_ref().filter(|_| differ).map(|it| format!(", program {it:.12}"));
        let forwarding =
            it.group.forwarding_error.as_ref().map(|it| format!(", FORWARDING FAILS ({it})"));
        format!(
            "{} {state}{}{}",
            it.group.name,
            version.unwrap_or_default(),
            forwarding.unwrap_or_default()
        )
    };
    all.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// Describes a group's share of the tenants.
pub(crate) fn share_text(name: &str, since: Option<u64>) -> String {
    let share = match GroupId::parse(name).filter(|it| *it != GroupId::ORDER).map(GroupId::bits) {
        None => "none".to_owned(),
        Some(0) => "all".to_owned(),
        Some(1) => "half".to_owned(),
        Some(2) => "a quarter".to_owned(),
        Some(bits) => format!("1/{}", 1_u64 << bits),
    };
    let since = since.map(|it| format!(", since entry {it}")).unwrap_or_default();
    format!("{name}, {share} of the tenants{since}")
}

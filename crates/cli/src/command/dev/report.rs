//! Prints that a cluster is ready, and what happens to its processes.

use super::{StateFolder, cluster::Replica, instances, layer2, sites};
use crate::{Console, Program, groups};
use quorate_config::Config;
use serde_json::json;
use std::path::Path;
use tokio::sync::mpsc;

/// The output for a cluster that is ready.
pub(super) struct ReadyReport {
    json: serde_json::Value,
    text: String,
}

/// Prints each report once layer 2 is ready too. Returns when the channel closes.
pub(super) async fn print_ready(
    mut ready: mpsc::UnboundedReceiver<ReadyReport>,
    sequencers: &[layer2::LocalSequencer],
    console: &Console,
) {
    while let Some(ReadyReport { json, text }) = ready.recv().await {
        layer2::wait_until_ready(sequencers).await;
        console.end_phase();
        console.result(&json, text);
    }
}

impl ReadyReport {
    pub(super) fn new(
        program: &Program,
        folder: &StateFolder,
        policy: &Path,
        replicas: &[(&Replica, u32)],
        sequencers: &[layer2::StartedSequencer],
    ) -> Self {
        let (serving, ordering) = replicas.split_at(
            replicas.partition_point(|it| it.0.config.policy().ordering_part().is_none()),
        );
        let [gateways, ordering] = [serving, ordering]
            .map(|all| all.iter().map(|it| it.0.gateway_url()).collect::<Vec<_>>());
        let operations = replicas.iter().map(|(it, _)| format!("http://{}", it.operations()));
        let operations: Vec<_> = operations.collect();
        let replica_json = |(replica, pid): &(&Replica, u32)| {
            let service = &replica.config.file().service;
            replica.named(json!({ "pid": pid, "dir": replica.dir(), "service": service }))
        };
        let mut json = json!({
            "event": "ready",
            "policy": policy,
            "dir": folder.path.to_string_lossy(),
            "gateways": gateways,
            "operations": operations,
            "replicas": replicas.iter().map(replica_json).collect::<Vec<_>>(),
        });
        if !ordering.is_empty() {
            json["ordering"] = json!(ordering);
        }
        if !sequencers.is_empty() {
            json["sequencers"] = json!(sequencers);
        }
        let Some((first, _)) = replicas.first() else { return Self { json, text: String::new() } };
        let file = first.config.file();
        let pids = replicas.iter().map(|(_, pid)| *pid).chain(sequencers.iter().map(|it| it.pid));
        let pids: Vec<_> = pids.map(|pid| pid.to_string()).collect();
        let (service, instances) = instances::describe(serving);
        let example_gateway = sequencers.first().map(|it| &it.gateway).or(gateways.first());
        let (options, path) = example_request(&first.config);
        let text = format!(
            "ready: {} replicas of {} under {}\n{}{}\
             gateways   {}\n\
             operations {}\n\
             page       {}/ui\n\
             processes  {}\n\
             policy     {}\n\
             keys       for development only: anyone on this machine may have them\n\n\
             try        {} curl {}{}\n\
             stop       Ctrl-C{}",
            serving.len(),
            service,
            file.engine,
            instances,
            layer2::describe(sequencers)
                + &sites::describe(&first.config)
                + &describe_groups(&first.config, &ordering),
            gateways.join(" "),
            operations.join(" "),
            operations.first().map_or("", String::as_str),
            pids.join(" "),
            policy.display(),
            program.command(),
            options,
            example_gateway.map_or(String::new(), |gateway| format!("{gateway}{path}")),
            if folder.temporary { ", which also removes all state" } else { "" },
        );
        Self { json, text }
    }
}

fn describe_groups(config: &Config, ordering: &[String]) -> String {
    let ordering =
        ordering.first().map_or(String::new(), |_| format!("ordering   {}\n", ordering.join(" ")));
    let groups = groups::names(config.pinned_policy()).join(" ");
    let by = config.policy().shard().map(|it| format!(", by the {}", it.rule.place()));
    config.policy().group().map_or(String::new(), |_| {
        format!("groups     {groups}{}\n{ordering}", by.unwrap_or_default())
    })
}

/// Returns the options and the path of a request that the service takes.
fn example_request(config: &Config) -> (String, String) {
    let place = config.policy().shard().map(|it| it.rule.place()).unwrap_or_default();
    match (config.file().service.as_str(), place.split_once(' ')) {
        ("kv", _) => ("-X PUT -d hello ".into(), "/kv/greeting".into()),
        ("cart", _) => (String::new(), "/cart/items".into()),
        (_, Some(("header", name))) => (format!("-H '{name}: a' "), "/".into()),
        (_, Some((_, path))) => (String::new(), path.replace("{tenant}", "a")),
        (_, None) => (String::new(), "/".into()),
    }
}

pub(super) fn print_died(
    console: &Console,
    replica: &Replica,
    pid: u32,
    reason: &str,
    restart: bool,
) {
    let json = replica.named(json!({ "event": "died", "pid": pid, "reason": reason }));
    let suffix = if restart { "; starting it again in 3 s" } else { "" };
    console.result(
        &json,
        format_args!("{} (process {pid}) died: {reason}{suffix}", replica.config.label()),
    );
}

pub(super) fn print_restarted(console: &Console, replica: &Replica, pid: u32) {
    let json = replica.named(json!({ "event": "restarted", "pid": pid }));
    console.result(
        &json,
        format_args!("{} was started again (process {pid})", replica.config.label()),
    );
}

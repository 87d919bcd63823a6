//! A cluster with layer 2, whose sequencers a scenario watches, kills and starts again.

use super::{
    load::{Load, Request},
    machine::{MIB, dir_bytes, memory_mib},
    runner::Runner,
    system::{System, fetch_json, poll},
};
use crate::{path_error, stdout_of};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

/// The text that a sequencer logs when it revokes soft responses.
const REVOKED: &str = "ordered again";

/// Makes a replica keep about a minute of full load. Each of its entries is a whole batch.
const PRUNING: &str =
    "\n[snapshots]\ninstall_lag = 600\n\n[log]\nkeep_entries = 600\nkeep_bytes = 268435456\n";

/// A running cluster with layer 2. Dropping it stops all its processes.
pub(super) struct Sequencers {
    /// The sequencers that were started here. They stop before the replicas do.
    restarted: System,
    pub(super) cluster: System,
    quorate: PathBuf,
}

impl Sequencers {
    /// Starts a new cluster. `arguments` are further ones for `quorate dev --layer2`.
    pub(super) fn start(runner: &Runner, arguments: &[&str]) -> Result<Self, String> {
        let cluster = runner.start_cluster(&[arguments, &dev_arguments(runner)].concat())?;
        Ok(Self::of(runner, cluster))
    }

    /// Starts a new cluster whose replicas prune their logs, so that a long run fits on the disk.
    pub(super) fn start_pruning(runner: &Runner) -> Result<Self, String> {
        let arguments = dev_arguments(runner);
        let first = runner.start_cluster(&arguments)?;
        let (dir, cluster_dir, count) = (first.dir.clone(), first.cluster_dir(), first.nodes.len());
        drop(first);
        for id in 0..count {
            edit(&cluster_dir.join(format!("r{id}/quorate.toml")), |text| text + PRUNING)?;
        }
        let cluster = System::resume_cluster(&runner.quorate, &dir, runner.port, &arguments)?;
        Ok(Self::of(runner, cluster))
    }

    fn of(runner: &Runner, cluster: System) -> Self {
        let restarted = System::at(&cluster.cluster_dir());
        Self { restarted, cluster, quorate: runner.quorate.clone() }
    }

    /// Returns the `HOST:PORT` at which each sequencer serves clients.
    pub(super) fn gateways(&self) -> Vec<String> {
        self.cluster.sequencers.iter().map(|(gateway, _)| gateway.clone()).collect()
    }

    pub(super) fn dir(&self, id: usize) -> PathBuf {
        self.cluster.cluster_dir().join(format!("s{id}"))
    }

    fn status(&self, id: usize) -> Option<Value> {
        fetch_json(&self.cluster.sequencers[id].0, "/.well-known/quorate/status")
    }

    /// Returns a number from a sequencer's status.
    pub(super) fn number(&self, id: usize, name: &str) -> Result<u64, String> {
        let status = poll(|| self.status(id)).ok_or(format!("s{id} does not answer"))?;
        status[name].as_u64().ok_or(format!("the status of s{id} has no `{name}`"))
    }

    /// Waits until the two sequencers are a pair, and returns the leader.
    pub(super) fn wait_until_paired(&self) -> Result<usize, String> {
        let has_role =
            |id, role| self.status(id).is_some_and(|it| it["role"] == role && it["paired"] == true);
        let leader =
            poll(|| (0..2).find(|id| has_role(*id, "leading") && has_role(1 - id, "standby")));
        leader.ok_or(format!("the sequencers do not pair; see {}", self.cluster.dir.display()))
    }

    /// Returns a load that writes new keys through one sequencer.
    pub(super) fn writes(&self, id: usize, payload: u64, connections: u64) -> Load {
        Load::new(&self.gateways()[id..=id], Request::put(payload), connections)
    }

    /// Waits until every soft response is final, and returns their number. A sequencer counts a
    /// position as final only if the quorum's result is the promised one.
    pub(super) fn wait_until_final(&self, leader: usize) -> Result<u64, String> {
        let count = poll(|| {
            let status = self.status(leader)?;
            status["final"].as_u64().filter(|_| status["final"] == status["soft"])
        });
        for log in [0, 1].map(|id| self.dir(id).join("sequencer.log")) {
            if fs::read_to_string(&log).map_err(path_error(&log))?.contains(REVOKED) {
                return Err(format!("a sequencer revoked soft responses; see {}", log.display()));
            }
        }
        count.ok_or_else(|| "some soft responses did not become final".to_owned())
    }

    /// Returns a sequencer's current use of memory, in MiB.
    pub(super) fn memory_mib(&self, id: usize) -> Result<f64, String> {
        memory_mib(self.cluster.sequencers[id].1, "VmRSS")
    }

    pub(super) fn disk_mib(&self, id: usize) -> f64 {
        dir_bytes(&self.dir(id).join("data")) / MIB
    }

    /// Sends SIGKILL to a sequencer and starts it again. Returns the time from that start until it
    /// serves its status, which it does once it has recovered its data.
    pub(super) fn restart(&mut self, id: usize) -> Result<Duration, String> {
        let pid = self.cluster.sequencers[id].1;
        stdout_of(Command::new("kill").args(["-KILL", &pid.to_string()]))?;
        let gone = poll(|| {
            self.restarted.reap();
            (!Path::new(&format!("/proc/{pid}")).exists()).then_some(())
        });
        gone.ok_or(format!("s{id} does not exit"))?;
        let (mut command, start) = (Command::new(&self.quorate), Instant::now());
        command.args(["sequencer", "--config"]).arg(self.dir(id).join("sequencer.toml"));
        let log = self.restarted.spawn(&format!("s{id}/sequencer"), &mut command)?;
        self.cluster.sequencers[id].1 = self.restarted.pids[self.restarted.pids.len() - 1];
        poll(|| self.status(id)).ok_or(format!("s{id} does not start; see {}", log.display()))?;
        Ok(start.elapsed())
    }

    /// Restarts a sequencer with the `peer` address that `replace` returns for its current one.
    pub(super) fn redirect_peer(
        &mut self,
        id: usize,
        replace: impl FnOnce(&str) -> Result<String, String>,
    ) -> Result<(), String> {
        let path = self.dir(id).join("sequencer.toml");
        let text = fs::read_to_string(&path).map_err(path_error(&path))?;
        let old = text.lines().find_map(|line| line.strip_prefix("peer = "));
        let old = old.ok_or(format!("{} has no `peer`", path.display()))?;
        let new = format!("peer = \"{}\"", replace(old.trim_matches('"'))?);
        edit(&path, |text| text.replace(&format!("peer = {old}"), &new))?;
        self.restart(id).map(drop)
    }
}

fn dev_arguments(runner: &Runner) -> Vec<&'static str> {
    let unsynced = runner.options.text("unsynced").map(|_| "--layer2-unsynced");
    ["--layer2"].into_iter().chain(unsynced).collect()
}

fn edit(path: &Path, change: impl FnOnce(String) -> String) -> Result<(), String> {
    let text = fs::read_to_string(path).map_err(path_error(path))?;
    fs::write(path, change(text)).map_err(path_error(path))
}

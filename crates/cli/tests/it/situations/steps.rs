//! The steps of each situation. They depend on the kinds of processes, not on a specific mode.

use super::{
    checks::{RecentResponses, wait_for_message},
    clients::{get, put},
    layout::run_line,
    modes::{Kind, Tier},
    process::Descendant,
    site::Site,
    thresholds::{advance, kept_from},
};
use quorate_client::plain;
use rustix::process::Signal;
use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    path::Path,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

/// The minimum time for which a process is paused, even if no other can replace it.
const PAUSE: Duration = Duration::from_secs(2);

/// A replica exits with this code when its trusted counter is gone or silent.
const COUNTER_LOST: &str = "counter-lost";

/// Stops and starts one process of each kind that operators start.
pub(super) fn restart_one(site: &mut Site) {
    for kind in site.mode.kinds().into_iter().filter(|kind| kind.child_argument().is_none()) {
        let victim = victim(site, kind);
        under_load(site, &format!("restart {kind:?}"), |site| {
            site.stop(&[victim]);
            check_while_down(site, victim);
            site.start_one(victim);
        });
        check_takes_part(site, victim);
    }
}

/// Stops all processes, and starts them again.
pub(super) fn restart_all(site: &mut Site) {
    under_load(site, "restart all", |site| {
        let last = site.all(Kind::Replica).pop();
        site.stop(&(0..site.processes.len()).filter(|it| Some(*it) != last).collect::<Vec<_>>());
        if let Some(last) = last {
            site.wait("the last replica to say why it does not serve", |site| {
                site.status(last)["reason_code"] == "no-quorum"
            });
            site.stop(&[last]);
        }
        site.start_all();
    });
}

/// `kill -9` of one process of each kind, then of a quorum of replicas, then of all at once.
pub(super) fn kill(site: &mut Site) {
    site.tolerated.push(COUNTER_LOST);
    for kind in site.mode.kinds() {
        let victim = victim(site, kind);
        under_load(site, &format!("kill {kind:?}"), |site| match kind.child_argument() {
            Some(argument) => {
                let offset = site.log(victim).len();
                // An instance that a checkpoint is replacing exits without a message. So keep
                // killing the next one until a message appears.
                site.wait("a message that names the killed process", |site| {
                    let log = site.log(victim).split_off(offset);
                    let is_named = kind.exit_messages().iter().any(|text| log.contains(text));
                    let child = site.processes[victim].descendant(argument).filter(|_| !is_named);
                    child.inspect(|child| child.signal(Signal::KILL));
                    is_named
                });
            }
            None => {
                site.processes[victim].signal(Signal::KILL);
                site.reap(victim);
                check_while_down(site, victim);
                site.start_one(victim);
            }
        });
    }
    let quorum: Vec<_> = site.all(Kind::Replica).into_iter().skip(1).collect();
    if !quorum.is_empty() {
        under_load(site, "kill a quorum", |site| {
            quorum.iter().for_each(|replica| site.processes[*replica].signal(Signal::KILL));
            quorum.iter().for_each(|replica| _ = site.reap(*replica));
            site.start_all();
        });
    }
    under_load(site, "kill all", |site| {
        site.processes.iter_mut().for_each(|process| process.signal_all(Signal::KILL));
        (0..site.processes.len()).for_each(|process| _ = site.reap(process));
        site.start_all();
    });
}

/// Pauses one process of each kind in turn.
pub(super) fn pause(site: &mut Site) {
    site.tolerated.push(COUNTER_LOST);
    for kind in site.mode.kinds() {
        let victim = victim(site, kind);
        let signal = |site: &mut Site, child: Option<Descendant>, signal| match child {
            Some(child) => child.signal(signal),
            // Each connection to PostgreSQL has its own process.
            None if kind == Kind::Database => site.processes[victim].signal_all(signal),
            None => site.processes[victim].signal(signal),
        };
        under_load(site, &format!("pause {kind:?}"), |site| {
            let child = child(site, victim, kind);
            signal(site, child, Signal::STOP);
            let since = Instant::now();
            if kind.is_redundant() {
                site.wait_for_write("while one process is paused");
            }
            site.wait("the pause to end", |_| since.elapsed() > PAUSE);
            signal(site, child, Signal::CONT);
        });
    }
}

/// Replaces the machine of a replica, and of each sequencer in turn.
pub(super) fn lose_disk(site: &mut Site) {
    let replica = victim(site, Kind::Replica);
    for victim in [vec![replica], site.all(Kind::Sequencer)].concat() {
        replace_machine(site, victim);
    }
}

/// Kills a process and its descendants, and starts it again without its data.
fn replace_machine(site: &mut Site, victim: usize) {
    let (kind, offset) = (site.processes[victim].kind, site.log(victim).len());
    under_load(site, &format!("lose the disk of {}", site.processes[victim].name), |site| {
        site.processes[victim].signal_all(Signal::KILL);
        site.reap(victim);
        let data = site.path(site.processes[victim].data.as_ref().unwrap());
        site.wait("the data to be gone", |_| fs::remove_dir_all(&data).is_ok());
        // A `sequencer.toml` must name a folder that exists.
        if kind == Kind::Sequencer && !site.has_member_sequencers() {
            fs::create_dir(&data).unwrap();
        }
        check_while_down(site, victim);
        site.start_one(victim);
    });
    if kind == Kind::Sequencer {
        check_has_installed(site, victim);
    } else if !site.mode.has_cometbft() {
        // With CometBFT, the engine keeps the votes, so the replica itself has lost none.
        wait_for_message(site, victim, offset, &["disk-lost"]);
    }
    check_takes_part(site, victim);
}

/// Keeps a replica and the standby down until the others have pruned the entries that they lack.
pub(super) fn after_pruning(site: &mut Site) {
    let standby = (site.mode.tier == Tier::Layer2).then(|| victim(site, Kind::Standby));
    if let Some(standby) = standby {
        site.processes[standby].signal(Signal::KILL);
        site.reap(standby);
    }
    let victim = *site.all(Kind::Replica).last().unwrap();
    let others: Vec<_> =
        site.groups().pop().unwrap().into_iter().filter(|it| *it != victim).collect();
    let first_missing = site.status(victim)["last_head"]["size"].as_u64().unwrap() + 1;
    // Kill it, so that its trusted counter keeps running, as after a long crash.
    site.processes[victim].signal(Signal::KILL);
    site.reap(victim);
    site.wait("the others to prune what it lacks", |site| {
        advance(site);
        others.iter().all(|other| kept_from(site, *other) > first_missing)
    });
    // Not every entry has an exchange.
    let mut entries = (1..=first_missing).rev().cycle();
    site.wait("a replica to say that an exchange is pruned", |site| {
        let path = format!("/.well-known/quorate/exchange/{}", entries.next().unwrap());
        site.page(&site.endpoint(others[0]), &path).is_some_and(|(status, body)| {
            status == 410 && String::from_utf8_lossy(&body).contains("exchange-pruned")
        })
    });
    under_load(site, "come back after pruning", Site::start_all);
    check_takes_part(site, victim);
    if let Some(standby) = standby {
        check_has_installed(site, standby);
        check_takes_part(site, standby);
    }
}

/// Has every operator deploy a new version of the program, and then restarts all processes.
pub(super) fn deploy(site: &mut Site) {
    fs::write(site.path("app/version"), "2").unwrap();
    let operators = [site.all(Kind::Sequencer), site.all(Kind::Replica)].concat();
    let (line, mut version) = (run_line(site), serde_json::Value::Null);
    under_load(site, "deploy", |site| {
        for operator in &operators {
            let config = format!("{}/quorate.toml", site.processes[*operator].name);
            let deploy = ["deploy", "--output", "json", "--config", &config, "--run", &line];
            version =
                site.quorate(&[&deploy[..], &["--files", "app"]].concat()).json()["version"].take();
        }
    });
    assert!(version.is_string(), "{version}");
    restart_all(site);
    for operator in operators {
        let status = site.status(operator);
        let instance = status.get("instance").unwrap_or(&status["copy"]);
        assert_eq!(instance["version"], version, "{status}");
    }
}

/// Fills the disk of one process of each kind that has one, and then frees it.
pub(super) fn fill_disk(site: &mut Site) {
    site.tolerated.push("disk-full");
    for kind in site.mode.kinds().into_iter().filter(|kind| kind.child_argument().is_none()) {
        let victim = victim(site, kind);
        let Some(data) = site.processes[victim].data.as_ref() else { continue };
        let (ballast, offset) = (site.path(data).join("ballast"), site.log(victim).len());
        under_load(site, &format!("fill the disk of {kind:?}"), |site| {
            let mut write = None;
            site.wait("the full disk to be named", |site| {
                // Pruning and rotation free space again.
                fill(&ballast);
                if write.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
                    write = Some(
                        site.spawn(site.clients().send_with_retries(put("full", vec![b'.'; 5000]))),
                    );
                }
                let log = site.log(victim).split_off(offset);
                ["disk-full", "No space left"].iter().any(|text| log.contains(text))
            });
            fill(&ballast);
            if kind.is_redundant() {
                site.wait_for_write("while one disk is full");
            }
            fs::remove_file(&ballast).unwrap();
            site.join("the write that met the full disk", write.unwrap());
        });
        check_takes_part(site, victim);
    }
}

/// Writes the largest documented body while a replica is down, and reads it after a full restart.
/// Checks that one more byte is refused with the right code.
pub(super) fn largest_body(site: &mut Site) {
    let (bytes, code, kind) = match site.mode.tier {
        Tier::Ordered | Tier::Layer2 => (32 << 20, "body-too-large", Kind::Replica),
        Tier::Session => (16 << 20, "session-too-large", Kind::Sidecar),
    };
    let pages = (0..bytes / 4096).map(|page| format!("{page:>8}").repeat(512));
    let body = pages.collect::<String>().into_bytes();
    let down = *site.all(kind).last().unwrap();
    site.processes[down].signal(Signal::KILL);
    site.reap(down);
    site.run(
        "the largest body to be written",
        site.clients().send_with_retries(put("large", body.clone())),
    );
    site.note("the largest body is written");
    site.start_one(down);
    site.recover();
    restart_all(site);
    let read =
        site.run("the largest body to be read", site.clients().send_with_retries(get("large")));
    assert!(read.status == 200 && read.body == body, "the body differs: {}", read.status);

    let kind = match site.mode.tier {
        Tier::Ordered => Kind::Replica,
        Tier::Layer2 => Kind::Sequencer,
        Tier::Session => Kind::ClientSide,
    };
    let (server, too_large) = (victim(site, kind), put("large", vec![b'.'; bytes + 1]));
    let endpoint = site.endpoint(server);
    let refused = site.run("one byte more to be refused", async move {
        // The connection may be closed before the refusal is read.
        loop {
            if let Ok(refused) = plain(&endpoint, too_large.clone(), Duration::from_secs(60)).await
            {
                return refused;
            }
        }
    });
    let text = String::from_utf8_lossy(&refused.body);
    assert!(refused.status == 413 && text.contains(code), "{} {text}", refused.status);
    site.recover();
}

/// Injects a fault in the middle of a burst. Afterwards the burst must be answered, every process
/// must take part, and retries must get their first responses.
pub(super) fn under_load(site: &mut Site, what: &str, inject: impl FnOnce(&mut Site)) {
    let (clients, before) = (site.clients(), site.clients().answered());
    let burst = site.spawn(clients.clone().burst());
    site.wait("a burst to begin", |_| clients.answered() > before + 2 || burst.is_finished());
    let recent = RecentResponses::of(site);
    site.note(what);
    inject(site);
    site.join("the burst to be answered", burst);
    site.recover();
    recent.check_retries(site);
}

/// Checks that the others serve while a process is down, and report it as missing. If no other
/// process can replace it, a client's request must fail.
fn check_while_down(site: &mut Site, victim: usize) {
    let (kind, clients) = (site.processes[victim].kind, site.clients());
    if !kind.is_redundant() {
        let failures = clients.route.failures.load(Relaxed);
        let read = site.spawn(clients.clone().send_with_retries(get("probe")));
        site.wait("a request to fail", |_| clients.route.failures.load(Relaxed) > failures);
        return read.abort();
    }
    site.wait_for_write("while one process is down");
    if kind == Kind::Replica {
        let other = another(site, victim);
        site.wait("another replica to name the missing one", |site| {
            let peers = site.status(other)["peers"].as_array().cloned().unwrap_or_default();
            peers.iter().any(|peer| peer["id"] == victim && peer["connected"] == false)
        });
    }
}

/// Checks that a restarted process takes part: the service continues while another one is paused.
fn check_takes_part(site: &mut Site, returned: usize) {
    if !matches!(site.processes[returned].kind, Kind::Replica | Kind::Sequencer | Kind::Sidecar) {
        return;
    }
    let other = another(site, returned);
    site.processes[other].signal(Signal::STOP);
    site.wait_for_write("that needs the process that came back");
    site.processes[other].signal(Signal::CONT);
    site.recover();
}

/// Checks that a sequencer got its state from the replicas' snapshot.
fn check_has_installed(site: &mut Site, sequencer: usize) {
    let status = site.status(sequencer);
    assert!(status["installs"].as_u64() > Some(0), "{status}");
}

/// Returns another process of the same kind. For a replica, it is in the same site or group.
fn another(site: &Site, process: usize) -> usize {
    let is_near =
        |other: usize| site.processes[process].kind != Kind::Replica || other / 4 == process / 4;
    site.all(site.processes[process].kind)
        .into_iter()
        .rfind(|it| *it != process && is_near(*it))
        .unwrap()
}

/// Returns the most important process of a kind, or its parent if Quorate starts that kind.
fn victim(site: &mut Site, kind: Kind) -> usize {
    let role = match kind {
        Kind::Sequencer | Kind::LeaderInstance => "leading",
        Kind::Standby => "standby",
        Kind::Instance if site.mode.tier == Tier::Session => return site.all(Kind::Sidecar)[0],
        Kind::Replica | Kind::Instance | Kind::Counter | Kind::CometBft => "primary",
        _ => return site.all(kind)[0],
    };
    let mut found = None;
    site.wait("a process to have the role", |site| {
        found = match role {
            // Replicas are the first processes, in the order of their ids.
            "primary" => site.status(0)["primary"].as_u64().map(|id| usize::try_from(id).unwrap()),
            _ => site.all(Kind::Sequencer).into_iter().find(|it| site.status(*it)["role"] == role),
        };
        found.is_some()
    });
    found.unwrap()
}

/// Returns a parent's child process of this kind, if Quorate starts that kind.
fn child(site: &mut Site, parent: usize, kind: Kind) -> Option<Descendant> {
    let (argument, mut found) = (kind.child_argument()?, None);
    site.wait("a child process", |site| {
        found = site.processes[parent].descendant(argument);
        found.is_some()
    });
    found
}

/// Appends to a file until its disk is completely full.
fn fill(ballast: &Path) {
    let Ok(mut file) = OpenOptions::new().create(true).append(true).open(ballast) else { return };
    for piece in [1 << 20, 4096, 1] {
        while file.write_all(&vec![7; piece]).is_ok() {}
    }
}

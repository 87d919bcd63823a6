//! Starts and watches the CometBFT process, and restarts it when it exits or hangs.
//!
//! It runs under the same guard as a service's program ([`quorate_host::program`]): when the
//! replica dies, however that happens, the guard kills CometBFT.
//!
//! A CometBFT whose next block is pruned, or whose stores are damaged, *rejoins*: the replica gets
//! an [`Anchor`] from its peers, removes the stores, and starts CometBFT from the anchor. The
//! record of its signatures stays, so it never signs twice for one round.

use super::{
    CometBftStatus,
    anchor::Anchor,
    failure,
    home::{ANCHOR_SOCKET, RPC_SOCKET, RUNNING_LOCK},
    rpc::Rpc,
    server::{Server, ServerParts},
    watchdog::{HANG_TIMEOUT, Observation, Verdict, Watchdog},
};
use crate::inbox::CometBftNotice;
use quorate_host::program::ProgramOutput;
use quorate_sandbox::guarded_command;
use quorate_system::{Child, Restart};
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    net::UnixListener,
    task::{JoinSet, block_in_place},
    time::{Instant, sleep},
};
use tracing::{info, warn};

/// How often CometBFT's status is polled: while it does not work, and while it does.
const DOWN_PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// How often CometBFT is told to dial running peers that it is not connected to. Its own pauses
/// between attempts grow to hours, so the chain would not resume after a long partition.
const DIAL_INTERVAL: Duration = Duration::from_secs(10);

/// The pause before a restart doubles while CometBFT fails without making progress.
const RESTART: Restart = Restart::backing_off(Duration::from_millis(250), Duration::from_secs(30));

/// The longest timeout for a hang, and the length of a run that resets that timeout.
const HANG_TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
const LONG_RUN: Duration = Duration::from_secs(600);

/// Runs the CometBFT of one replica.
pub(super) struct Supervisor {
    pub(super) program: PathBuf,
    pub(super) parts: Arc<ServerParts>,
    pub(super) status: Arc<CometBftStatus>,
    /// The socket of the ABCI server.
    pub(super) listener: UnixListener,
}

/// Why a run ended.
enum Exit {
    /// CometBFT exited or failed by itself, for this reason.
    Failed(String),
    /// It failed because of its stores.
    Damaged(String),
    Hung(String),
    Behind,
}

impl Supervisor {
    /// Keeps CometBFT running until the replica's process ends.
    pub(super) async fn supervise(self) {
        let (mut restart, mut timeout, mut must_rejoin) = (RESTART, HANG_TIMEOUT, false);
        loop {
            let (started, before) = (Instant::now(), self.parts.home.heights.get().committed);
            let exit = match self.prepare(must_rejoin).await {
                Ok(anchor) => self.run(anchor, timeout).await,
                Err(error) => Err(error),
            };
            let exit =
                exit.unwrap_or_else(|it| Exit::Failed(format!("it cannot be started: {it}")));
            if self.status.get().works || self.parts.home.heights.get().committed > before {
                restart.reset();
            }
            if started.elapsed() >= LONG_RUN.max(4 * timeout) {
                timeout = HANG_TIMEOUT;
            }
            if matches!(exit, Exit::Hung(_)) {
                timeout = (2 * timeout).min(HANG_TIMEOUT_MAX);
            }
            must_rejoin = matches!(exit, Exit::Behind | Exit::Damaged(_));
            self.parts.exchange.set_runs(false);
            self.set_problem(Some("restarts soon".to_owned()));
            let Some(pause) = restart.next_pause() else { return };
            self.status.record_exit(log_exit(exit, pause));
            sleep(pause).await;
        }
    }

    /// Removes the stores for a rejoin, but only once the peers have shown that it can succeed.
    async fn prepare(&self, must_rejoin: bool) -> io::Result<Option<Anchor>> {
        let ServerParts { home, exchange, .. } = &*self.parts;
        // An interrupted state sync leaves stores that CometBFT cannot open.
        while must_rejoin || home.is_rejoining() {
            self.set_problem(Some("asks the others where to rejoin".to_owned()));
            let start = match exchange.peers(|peers, now| peers.anchor_height(now)) {
                Some(0) => Some(None),
                Some(height) => exchange.obtain_anchor(height).await.map(Some),
                None => None,
            };
            if let Some(anchor) = start {
                block_in_place(|| home.begin_rejoin(anchor.as_ref()))?;
                info!(after = anchor.as_ref().map(|it| it.height), "CometBFT rejoins");
                return Ok(anchor);
            }
            if !home.is_rejoining() {
                break;
            }
            sleep(PROBE_INTERVAL).await;
        }
        Ok(None)
    }

    /// Runs one process until it exits or must be replaced. None of its processes or tasks remain.
    async fn run(&self, anchor: Option<Anchor>, timeout: Duration) -> io::Result<Exit> {
        let home = &self.parts.home;
        block_in_place(|| home.repair_wal().and_then(|()| home.configure(anchor.as_ref())))?;
        let (mut tasks, height) = (JoinSet::new(), anchor.as_ref().map(|anchor| anchor.height));
        if let Some(anchor) = anchor {
            tasks.spawn(anchor.serve(home.listen(ANCHOR_SOCKET)?));
        }
        let server = Arc::new(Server::new(Arc::clone(&self.parts), height));
        let peers_min = self.parts.committee.quorum().saturating_sub(1);
        let watchdog = Watchdog::new(timeout, peers_min, height.unwrap_or(0));
        let (mut guard, output) = self.start()?;
        self.set_problem(Some("is starting".to_owned()));
        let id = guard.pid().unwrap_or(0);
        let exit = tokio::select! {
            () = guard.wait() => None,
            exit = self.watch(&server, watchdog, &output) => Some(exit),
            never = server.serve(&self.listener, id, &mut tasks) => match never {},
        };
        // A frozen process ignores gentler signals, and one whose guard was killed would stay.
        guard.kill_group();
        guard.wait().await;
        tasks.shutdown().await;
        Ok(exit.unwrap_or_else(|| {
            let output = block_in_place(|| output.final_lines());
            let kind = if failure::is_damage(&output) { Exit::Damaged } else { Exit::Failed };
            kind(failure::summary(&output))
        }))
    }

    fn start(&self) -> io::Result<(Child, ProgramOutput)> {
        let folder = &self.parts.home.path;
        // A killed CometBFT leaves its socket behind, and the next one would fail to bind it.
        self.parts.home.remove(RPC_SOCKET)?;
        let program = self.program.to_string_lossy().replace('\'', r"'\''");
        // Its heap is small compared with the blocks that pass through it, so `GOGC` makes it
        // collect garbage less often. A stack trace would hide a panic's message.
        let settings = "GOGC=${GOGC:-400} GOTRACEBACK=${GOTRACEBACK:-none} TMPDIR=tmp";
        let line = format!("{settings} exec '{program}' start --home .");
        let (reader, writer) = io::pipe()?;
        let output = ProgramOutput::follow(reader, folder.join("cometbft.log"))?;
        let mut command = guarded_command(line, folder.join(RUNNING_LOCK))?;
        command.current_dir(folder).stdout(writer.try_clone()?).stderr(writer);
        Ok((Child::start_guard(&mut command)?, output))
    }

    /// Publishes CometBFT's health until it must be replaced.
    async fn watch(&self, server: &Server, mut watchdog: Watchdog, output: &ProgramOutput) -> Exit {
        let ServerParts { home, exchange, .. } = &*self.parts;
        let (mut rpc, mut dialled) = (Rpc::new(home.socket(RPC_SOCKET)), Instant::now());
        loop {
            let started = Instant::now();
            sleep(if self.status.get().works { PROBE_INTERVAL } else { DOWN_PROBE_INTERVAL }).await;
            if let Some(line) = failure::consensus_failure(&output.last_lines()) {
                return Exit::Failed(line.to_owned());
            }
            let report = rpc.report().await.ok();
            exchange.set_runs(report.is_some());
            let running = exchange.peers(|peers, now| peers.running(now));
            if report.is_some_and(|it| it.peers < running) && dialled.elapsed() >= DIAL_INTERVAL {
                dialled = Instant::now();
                if let Err(reason) = rpc.dial(&home.peers).await {
                    warn!(reason, code = "cometbft-connection", "CometBFT did not dial its peers");
                }
            }
            let (had_request, waits_for_replica) = server.take_activity();
            let (peers_base, peers_committed) =
                exchange.peers(|peers, now| (peers.base(now), peers.committed(now)));
            let elapsed = started.elapsed();
            let observation = Observation {
                elapsed,
                report,
                had_request,
                waits_for_replica,
                peers_base,
                peers_committed,
            };
            match watchdog.observe(&observation) {
                Verdict::Unchanged => {}
                Verdict::Works => self.set_problem(None),
                Verdict::Waits(problem) => self.set_problem(Some(problem)),
                Verdict::Hangs(how) => return Exit::Hung(format!("it {how}, and was killed")),
                Verdict::Behind => return Exit::Behind,
            }
        }
    }

    /// Tells the operator why CometBFT does not work, and the engine whether it does.
    fn set_problem(&self, problem: Option<String>) {
        let works = problem.is_none();
        if self.status.get().works != works {
            match &problem {
                Some(problem) => info!("CometBFT {problem}"),
                None => info!("CometBFT works"),
            }
            (self.parts.notices)(CometBftNotice::Works(works));
        }
        self.status.set_problem(problem);
    }
}

/// Logs the end of a run, and returns its reason.
fn log_exit(exit: Exit, pause: Duration) -> String {
    let (code, reason) = match exit {
        Exit::Failed(reason) => ("cometbft-ended", reason),
        Exit::Damaged(reason) => ("cometbft-damaged", reason),
        Exit::Hung(reason) => ("cometbft-hangs", reason),
        Exit::Behind => ("cometbft-behind", "the others have pruned its next block".to_owned()),
    };
    let again_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
    warn!(reason, again_ms, code, "CometBFT ended and will restart");
    reason
}

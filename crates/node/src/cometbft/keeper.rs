//! The process: started, watched, and started again when it ended.
//!
//! It runs behind the guard that the program of a service has, too ([`crate::host::program`]): when
//! the replica dies, however that happens, the guard ends CometBFT.

use super::{
    Figures, Notice, Notices,
    home::{Home, RPC_SOCKET},
    rpc::Rpc,
};
use crate::host::program::{Output, guarded};
use std::{
    io,
    path::PathBuf,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    process::{Child, ChildStdin},
    time::{Instant, sleep},
};
use tracing::{info, warn};

/// How often it is looked whether CometBFT takes transactions.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long it is left alone after it ended, at first and at most.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// After how long a run it counts as one that works.
const LONG_RUN: Duration = Duration::from_secs(60);

/// See the module.
pub(super) struct Keeper {
    pub(super) program: PathBuf,
    pub(super) home: Arc<Home>,
    pub(super) notices: Notices,
    pub(super) figures: Arc<Figures>,
    /// The process between, by which the server knows CometBFT.
    pub(super) guard: Arc<AtomicU32>,
    /// How many peers it takes beside this one to order anything.
    pub(super) peers_min: usize,
}

struct Running {
    guard: Child,
    /// The guard ends CometBFT when this is closed.
    _leash: Option<ChildStdin>,
    output: Output,
}

impl Keeper {
    /// Keeps CometBFT running for as long as the process lives.
    pub(super) async fn keep(self) {
        let mut pause = PAUSE_MIN;
        loop {
            let began = Instant::now();
            let reason = match self.start() {
                Ok(running) => self.watch(running).await,
                Err(error) => format!("it cannot be started: {error}"),
            };
            (self.notices)(Notice::Works(false));
            if began.elapsed() >= LONG_RUN {
                pause = PAUSE_MIN;
            }
            let again_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
            warn!(reason, again_ms, code = "cometbft-ended", "CometBFT ended; it starts again");
            self.figures.ended(reason);
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn start(&self) -> io::Result<Running> {
        let folder = &self.home.path;
        // One that was killed leaves its socket, and would not take it over.
        match std::fs::remove_file(folder.join(RPC_SOCKET)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let program = self.program.to_string_lossy().replace('\'', r"'\''");
        // Its heap is small beside the blocks that pass through it: collect garbage less often.
        let line = format!("GOGC=${{GOGC:-400}} exec '{program}' start --home .");
        let (reader, writer) = io::pipe()?;
        let mut guard = guarded(line, folder.join("running.lock"))?;
        guard.current_dir(folder).stdout(Stdio::from(writer.try_clone()?)).stderr(writer);
        let mut guard = guard.spawn()?;
        self.guard.store(guard.id().unwrap_or(0), Relaxed);
        let leash = guard.stdin.take();
        let output = Output::follow(reader, folder.join("cometbft.log"))?;
        Ok(Running { guard, _leash: leash, output })
    }

    /// Tells when it works, and waits for its end; tells why it ended.
    async fn watch(&self, mut running: Running) -> String {
        let ended = tokio::select! {
            ended = running.guard.wait() => Some(ended),
            () = self.until_it_works() => None,
        };
        if ended.is_none() {
            info!("CometBFT works");
            self.figures.works();
            (self.notices)(Notice::Works(true));
            let _ = running.guard.wait().await;
        }
        running.output.all_last_words()
    }

    async fn until_it_works(&self) {
        let mut rpc = Rpc::new(self.home.socket(RPC_SOCKET));
        loop {
            sleep(LOOK_EVERY).await;
            match rpc.standing().await {
                Ok(standing) if standing.peers >= self.peers_min && !standing.catches_up => return,
                _ => {}
            }
        }
    }
}

//! `quorate top`: shows the live status of all replicas.

mod board;
mod frame;
mod screen;

use crate::{
    Console, Exit, Failure,
    arguments::{parse_duration, parse_endpoints},
    groups::{GroupSummary, survey},
    runtime::block_on,
    status,
    trust::CacertArgument,
};
use board::{Board, ClusterSnapshot, Poll};
use quorate_client::{Authorities, Endpoint};
use quorate_system::{clock::wall_clock, signals::stop_signal};
use screen::Screen;
use std::{
    io::IsTerminal as _,
    pin::pin,
    time::{Duration, Instant},
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        watch,
    },
    time::{MissedTickBehavior, interval, sleep_until, timeout},
};

/// The time after which a poll fails and the next one starts.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The time that the first refresh waits for replicas that have not answered yet.
const FIRST_WAIT: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate top\n  \
    quorate top --interval 250ms http://127.0.0.1:7500\n  \
    quorate top --count 10 --output json http://127.0.0.1:7400\n  \
    quorate top http://a.example:7500 http://b.example:7500\n\n\
    Press q or Ctrl-C to quit. With --output json, or if standard output is not a terminal,\n\
    each refresh prints one line of JSON.\n\n\
    The command finds the other replicas through those that you name, if their configurations\n\
    list the URLs. Otherwise, name every URL. A replica that does not answer is marked, and\n\
    does not delay the others. The replicas report all values themselves; no proof covers\n\
    them.")]
pub(crate) struct Top {
    /// The time between refreshes, such as 1s or 250ms; at least 50ms
    #[arg(long, value_name = "D", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,
    /// Exit after this many refreshes
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    cacert: CacertArgument,
    /// The URLs of gateways or operations listeners of one cluster
    #[arg(value_name = "URL", default_value = "http://127.0.0.1:7400")]
    urls: Vec<String>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text)?;
    if (Duration::from_millis(50)..=Duration::from_secs(3600)).contains(&interval) {
        return Ok(interval);
    }
    Err(format!("`{text}` is not between 50ms and 1h"))
}

impl Top {
    /// Shows the status until the user stops it or `--count` is reached.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let endpoints = parse_endpoints(&self.urls)?;
        let is_interactive = !console.is_json() && std::io::stdout().is_terminal();
        block_on(async {
            let stop = stop_signal().map_err(|error| Failure::failed("signals", error))?;
            let mut monitor = Monitor::new(endpoints, self.cacert.authorities(), self.interval)?;
            monitor.wait_for_first_polls(FIRST_WAIT.max(self.interval)).await?;
            monitor.watch_groups().await;
            let output = match is_interactive {
                true => Output::Screen(Screen::enter(&monitor.key_sender)?),
                false => Output::Lines(console.clone()),
            };
            monitor.run(self.count.unwrap_or(u64::MAX), &output, stop).await;
            Ok(Exit::Done)
        })?
    }
}

/// The destination of the snapshots.
enum Output {
    Screen(Screen),
    Lines(Console),
}

impl Output {
    fn show(&self, snapshot: &ClusterSnapshot) {
        match self {
            Self::Screen(screen) => screen.draw(snapshot),
            Self::Lines(console) => console.json(snapshot),
        }
    }

    /// Whether standard output can no longer be written.
    fn is_lost(&self) -> bool {
        matches!(self, Self::Lines(console) if console.is_closed())
    }
}

/// The state of the main loop, and the sources of its events.
struct Monitor {
    board: Board,
    groups: watch::Sender<Vec<GroupSummary>>,
    authorities: Authorities,
    interval: Duration,
    polls: UnboundedReceiver<Poll>,
    poll_sender: UnboundedSender<Poll>,
    keys: UnboundedReceiver<u8>,
    key_sender: UnboundedSender<u8>,
    resized: Signal,
}

impl Monitor {
    fn new(
        endpoints: Vec<Endpoint>,
        authorities: Authorities,
        interval: Duration,
    ) -> Result<Self, Failure> {
        let resized = signal(SignalKind::window_change());
        let (poll_sender, polls) = unbounded_channel();
        let (key_sender, keys) = unbounded_channel();
        let monitor = Self {
            board: Board::new(endpoints, interval),
            groups: watch::Sender::default(),
            authorities,
            interval,
            polls,
            poll_sender,
            keys,
            key_sender,
            resized: resized.map_err(|error| Failure::failed("signals", error))?,
        };
        for (index, endpoint) in monitor.board.endpoints().enumerate() {
            monitor.spawn_poller(index, endpoint.clone());
        }
        Ok(monitor)
    }

    /// Polls one listener in its own task, so that a slow replica delays no other.
    fn spawn_poller(&self, index: usize, endpoint: Endpoint) {
        let (poll_sender, interval) = (self.poll_sender.clone(), self.interval);
        let authorities = self.authorities.clone();
        tokio::spawn(async move {
            loop {
                let started = Instant::now();
                let result =
                    match timeout(POLL_TIMEOUT, status::fetch(&authorities, &endpoint)).await {
                        Ok(result) => result.map(Box::new),
                        Err(_) => Err(Failure::failed("no-answer", "no answer in time")),
                    };
                if poll_sender.send(Poll { index, at: Instant::now(), result }).is_err() {
                    return;
                }
                sleep_until((started + interval).into()).await;
            }
        });
    }

    /// Asks all groups once, and then goes on in a task.
    async fn watch_groups(&self) {
        let (listed, latest) = (self.board.groups(), self.groups.clone());
        let (authorities, interval) = (self.authorities.clone(), self.interval);
        latest.send_replace(survey(&authorities, &listed).await);
        tokio::spawn(async move {
            while !listed.is_empty() {
                let started = Instant::now();
                latest.send_replace(survey(&authorities, &listed).await);
                sleep_until((started + interval).into()).await;
            }
        });
    }

    fn record(&mut self, poll: Poll) {
        for (index, endpoint) in self.board.record(poll) {
            self.spawn_poller(index, endpoint);
        }
    }

    /// Waits up to `wait_max` for the first poll of each replica, including the replicas that
    /// others name. Fails if all polls fail.
    async fn wait_for_first_polls(&mut self, wait_max: Duration) -> Result<(), Failure> {
        let all_polled = async {
            while !self.board.is_complete() {
                if let Some(poll) = self.polls.recv().await {
                    self.record(poll);
                }
            }
        };
        let _ = timeout(wait_max, all_polled).await;
        // Keep waiting for one status: a slow replica may be the only one that knows the others.
        while !self.board.has_status() {
            if let Some(failure) = self.board.failure_if_all_failed() {
                return Err(failure);
            }
            if let Some(poll) = self.polls.recv().await {
                self.record(poll);
            }
        }
        Ok(())
    }

    async fn run(&mut self, count: u64, output: &Output, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        let mut ticks = interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut refreshes = 0;
        while refreshes < count && !output.is_lost() {
            tokio::select! {
                biased;
                () = &mut stop => return,
                Some(key) = self.keys.recv() => {
                    if screen::is_quit_key(key) {
                        return;
                    }
                }
                Some(poll) = self.polls.recv() => self.record(poll),
                _ = self.resized.recv() => {
                    if let Output::Screen(_) = output {
                        output.show(&self.snapshot());
                    }
                }
                _ = ticks.tick() => {
                    output.show(&self.snapshot());
                    refreshes += 1;
                }
            }
        }
    }

    fn snapshot(&self) -> ClusterSnapshot {
        ClusterSnapshot {
            groups: self.groups.borrow().clone(),
            ..self.board.snapshot(Instant::now(), wall_clock().0)
        }
    }
}

//! Starts a program in a fresh folder, waits for its port, and stops it.

mod catch_up;
mod container;
mod diagnosis;
mod file_clock;
mod further;
mod health;
mod idle;
mod jobs;
mod mailbox;
pub(super) mod one_off;
pub(super) mod output;
mod outside;
mod own_state;
mod part;
mod port_watch;
pub(crate) mod reachable;
mod restarts;
mod running_part;
mod scripts;
mod settling;
mod timed;
mod timeline;
mod version_rules;
mod wiring;

pub(crate) use health::Health;
pub use settling::SETTLE_FACTOR;
pub(crate) use timeline::{ClockView, Pace, Timeline};
pub(crate) use version_rules::VersionRules;

use super::{InstanceAddress, ProgramError, ProgramPlan, address::AddressSearch, people::Users};
use crate::{
    agreed::{self, AgreedValues},
    program::confinement::machine,
};
use file_clock::FileClock;
use further::{FurtherImages, Side};
use mailbox::Mailbox;
use part::{Part, PreparedPart};
use quorate_inodes::Table;
use quorate_sandbox::{GuardMessage, Notice, Stopped};
use quorate_store::{
    states::{create_folder, owners},
    versions::{
        MountedTimes, Overlay, UsedFolders,
        image::{further::remove_others, shared},
    },
};
use quorate_system::blocking;
use quorate_types::{Digest, UnixMillis};
use quorate_version::{
    FilesError, Mechanism, Profile, UserRules, layout, rules::mechanism::AGREED_PORT,
};
use restarts::Restartable;
use running_part::RunningPart;
use settling::Settler;
use std::{
    fmt::Display,
    time::{Duration, SystemTime},
};
use timeline::with_timers;
use tokio::{
    runtime::{Builder, Runtime},
    task::spawn_blocking,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::info;
use wiring::Wiring;

/// How often a starting program is checked for readiness.
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// How long a program may go on working after its start before it gets requests.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(200);

/// An image often listens while its other servers still start. So it must first rest for a while.
const IMAGE_REST: Duration = Duration::from_millis(250);
const IMAGE_SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How much longer a switch may take if it waits for background work, and for the last timers.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(60);

impl ProgramPlan {
    /// Recreates the program's folder, and returns what runs in it. Unless it `keeps_others`, the
    /// data of other versions' images and volumes goes.
    fn prepare(&self, keeps_others: bool) -> Result<Vec<Part>, ProgramError> {
        let rules = self.rules();
        machine::check_mechanisms(rules)?;
        if rules.has(Mechanism::Offline) && !self.behaviour().has_own_network {
            machine::check_mechanism(Mechanism::Offline)?;
        }
        // The secret is checked first, because only it can be missing for long.
        let _ = self.agreed.as_ref().map(AgreedValues::secret).transpose()?;
        let store = self.store().versions();
        store.add_configured_inputs(&self.version)?;
        let inputs = store.prepare_inputs(&self.version)?;
        create_folder(&self.home, (&self.version, self.inherits.as_ref()), self.start_time())?;
        let load =
            || owners::load(&self.home, self.start_time()).map_err(FilesError::at(&self.home));
        let table = rules.behaviour().has_container.then(load).transpose()?;
        machine::check_folder(rules, &self.home)?;
        if let Some(bundle) = &inputs.bundle {
            if !container::has_enough_memory(bundle) {
                self.notices.post(Notice::LittleMemory);
            }
            let program = rules.subnet().program;
            shared::take_over(&self.home, bundle, program.as_deref(), self.start_time())?;
            if let Some(time) = self.start_time().filter(|_| rules.behaviour().dates_mounted_files)
            {
                MountedTimes::renew(&self.home, bundle, time)
                    .map_err(FilesError::at(&self.home))?;
            }
        }
        if rules.behaviour().has_databases && !keeps_others {
            let used = UsedFolders::of(rules, inputs.bundle.as_ref());
            remove_others(&self.home, &used, self.start_time())?;
        }
        let mut parts = Part::all_of(self, inputs);
        parts.iter_mut().for_each(|part| part.table.clone_from(&table));
        let images = parts.iter().filter_map(|part| part.image.as_ref());
        shared::fill_new(&self.home, images, self.start_time(), table.as_ref())?;
        Ok(parts)
    }

    /// Returns the overlays of its images, once it has started. `next` is the version that follows.
    pub(crate) fn overlays(&self, next: &Digest) -> Result<Vec<Overlay>, ProgramError> {
        let store = self.store().versions();
        let parts_of = |plan: &Self| {
            store.prepare_inputs(&plan.version).map(|inputs| Part::all_of(plan, inputs))
        };
        let later = parts_of(&Self {
            version: store.get(next)?.with_files_of(&self.version),
            ..self.clone()
        })?;
        let heirs = Vec::from_iter(later.iter().filter_map(Part::worker_files));
        let overlay_of = |part: &Part| {
            let has_heir =
                part.worker_files().is_some_and(|own| heirs.iter().any(|heir| own.passes_to(heir)));
            Some(part.overlay()?.dropping_carried(!has_heir))
        };
        Ok(parts_of(self)?.iter().filter_map(overlay_of).collect())
    }

    /// The files of a container follow its clock, if their `table` is given.
    async fn timeline(
        &self,
        wiring: &Wiring,
        health: Health,
        table: Option<Table>,
    ) -> Option<Timeline> {
        let timeline = self.rules().has(Mechanism::Timers).then(|| Timeline::of(self, health))?;
        let mut timers = timeline.lock().await;
        timers.settler.add_process(wiring.process());
        timers.table = table;
        drop(timers);
        Some(timeline)
    }

    fn start_time(&self) -> Option<SystemTime> {
        self.agreed.as_ref().map(AgreedValues::start_time)
    }

    /// Returns how long the program may take to save and to start again. A dump takes longer by
    /// [`Self::dump_timeout`].
    #[must_use]
    pub fn switch_timeout(&self) -> Duration {
        let settling =
            if self.rules().image.is_some() { IMAGE_SETTLE_TIMEOUT } else { Duration::ZERO };
        let has_background = self.rules().has(Mechanism::Settle);
        let background = if has_background { BACKGROUND_TIMEOUT } else { Duration::ZERO };
        running_part::IDLE_TIMEOUT
            + background
            + self.saving.timeout
            + self.start_timeout
            + self.readiness.wait
            + settling
            + self.further_timeout()
    }

    fn start_error(&self, reason: &dyn Display) -> ProgramError {
        ProgramError::Start { command: self.version.line().to_owned(), reason: reason.to_string() }
    }
}

/// The handle of a program, which may or may not be running. Dropping it stops the program.
#[derive(Debug)]
pub struct Program {
    plan: ProgramPlan,
    running: Option<RunningProgram>,
    further: FurtherImages,
    wiring: Wiring,
    /// Whether a request has begun since the last start.
    was_called: bool,
    is_worker: bool,
    start_time: Duration,
    /// `None` unless it runs with the mechanism `timers`.
    timeline: Option<Timeline>,
    /// Whether a replay fires a timer at once, if the program waits for it.
    skips_waits: bool,
    /// The seed from which the timers at a stop derive theirs.
    last_seed: Digest,
    /// `None` without `--mail`. It outlasts only the stop for a switch.
    mailbox: Option<Mailbox>,
    health: Health,
    /// Why it has ended although all its guards may run: a service could not be restarted.
    failure: Option<ProgramError>,
}

#[derive(Debug)]
struct RunningProgram {
    own: RunningPart,
    /// Whether the last announcement was that of unordered reads.
    is_reading: bool,
    /// Whether the tracer was last told that the program replays nothing.
    is_live: bool,
    version_rules: VersionRules,
    /// `None` if the system cannot report which files are written.
    file_times: Option<FileClock>,
    /// `None` without the mechanism `settle`, and if a timeline has it.
    settler: Option<Settler>,
    /// The further images that start once it is ready.
    later: Vec<PreparedPart>,
    timer_time: Duration,
}

impl Program {
    /// Creates the handle without starting the program.
    #[must_use]
    pub fn new(plan: ProgramPlan) -> Self {
        Self {
            plan,
            running: None,
            further: FurtherImages::default(),
            wiring: Wiring::default(),
            was_called: false,
            is_worker: false,
            start_time: Duration::ZERO,
            timeline: None,
            skips_waits: true,
            last_seed: Digest::ZERO,
            mailbox: None,
            health: Health::default(),
            failure: None,
        }
    }

    /// Creates the handle of a program whose requests are never replayed. Outside of requests, its
    /// tracer leaves time and randomness real: equal seeds at each start would repeat its tokens.
    #[must_use]
    pub fn worker(plan: ProgramPlan) -> Self {
        Self { is_worker: true, ..Self::new(plan) }
    }

    /// Returns a thread that starts programs. Unoptimised, their futures need a large stack.
    pub(crate) fn thread(name: &str) -> std::thread::Builder {
        std::thread::Builder::new().name(name.to_owned()).stack_size(16 << 20)
    }

    /// Returns the runtime of such a thread.
    pub(crate) fn runtime() -> std::io::Result<Runtime> {
        Builder::new_current_thread().enable_all().build().inspect(blocking::keep_thread)
    }

    /// Stops the program if it runs, and starts it in a fresh folder. Returns where it listens.
    pub async fn restart(&mut self) -> Result<InstanceAddress, ProgramError> {
        // Every caller's future would have the size of these two, and unoptimised code copies it.
        let port = Box::pin(self.launch()).await?;
        Box::pin(self.wait_until_started(port)).await
    }

    /// Does the part of a restart that writes files, and starts the images before it.
    /// Returns the port that the program gets.
    pub(crate) async fn launch(&mut self) -> Result<u16, ProgramError> {
        let parts = self.prepare(false).await?;
        self.load_dump(&parts).await?;
        // Every caller's future would have its size.
        let launched = Box::pin(self.launch_parts(parts)).await;
        if launched.is_err() {
            self.stop().await;
        }
        launched
    }

    /// Fills the program's folder as a start would, but starts only the scripts that load a dump.
    pub(crate) async fn fill_folder(&mut self) -> Result<(), ProgramError> {
        let parts = self.prepare(true).await?;
        self.load_dump(&parts).await
    }

    async fn launch_parts(&mut self, mut parts: Vec<Part>) -> Result<u16, ProgramError> {
        let rules = self.plan.rules();
        let secret = self.plan.agreed.as_ref().map(AgreedValues::secret).transpose()?;
        let cookies = own_state::read_cookies(&self.plan)?;
        let mut version_rules = VersionRules::of(rules, secret.clone(), cookies)
            .map_err(|reason| self.plan.start_error(&reason))?;
        version_rules.notices = self.plan.notices.clone();
        self.wiring = Wiring::start(&self.plan, &parts).await?;
        self.mailbox = self.wiring.mail_file.take().map(|file| Mailbox::new(file, secret));
        let once = self.plan.inherits.as_ref().and_then(|inherits| inherits.once.clone());
        if let Some(once) = &once {
            let host = parts.iter().find(|part| part.name == once.image);
            let host = host.ok_or_else(|| self.plan.start_error(&"its command has no image"))?;
            parts.push(host.with_one_off(once.words.clone()));
        }
        let table = parts.first().and_then(|part| part.table.clone());
        // All folders are checked before any process runs.
        let prepare_all = |_plan: &ProgramPlan| parts.into_iter().map(Part::prepare).collect();
        let mut prepared: Vec<PreparedPart> = self.in_background(prepare_all).await?;
        self.timeline = self.plan.timeline(&self.wiring, self.health.clone(), table.clone()).await;
        let restarts = self.plan.restarts_services() && !self.is_worker;
        for image in &mut prepared {
            image.timeline.clone_from(&self.timeline);
            if restarts && !image.part.runs_once() && image.part.image.is_some() {
                image.restartable = Some(Restartable::new(image.part.clone(), self.health()));
            }
        }
        let one_off = once.and_then(|once| Some((once, prepared.pop()?)));
        let earlier = prepared.iter().take_while(|image| image.part.is_further()).count();
        let later = prepared.split_off(prepared.len().min(earlier + 1));
        let mut own = prepared.pop().ok_or_else(|| self.plan.start_error(&"it has no part"))?;
        let file_times = FileClock::start(&self.plan, table);
        for image in prepared {
            self.further.start(image, &mut self.wiring).await?;
        }
        if let Some((once, prepared)) = one_off {
            let ended = one_off::run(&once, prepared, &self.wiring).await;
            // The end of a database explains that of its client.
            self.wiring.try_wait().or_else(|| self.further.try_wait()).map_or(ended, Err)?;
            if own.part.image.is_none() {
                // The command has had the same folder.
                own = self.in_background(|_plan| own.part.prepare()).await?;
                own.timeline.clone_from(&self.timeline);
            }
        }
        self.further.mark_program();
        let wiring = self.wiring.of_part(&own.part, self.is_worker)?;
        let own = own.start(wiring, self.is_worker).await?;
        let port = own.port;
        let settler = self.watch(&own);
        self.running = Some(RunningProgram {
            own,
            is_reading: false,
            is_live: false,
            version_rules,
            file_times,
            settler,
            later,
            timer_time: Duration::ZERO,
        });
        self.was_called = false;
        Ok(port)
    }

    /// Returns what waits for the threads of a launched program, unless its timeline does.
    fn watch(&self, own: &RunningPart) -> Option<Settler> {
        if self.timeline.is_some() || !self.plan.rules().has(Mechanism::Settle) {
            return None;
        }
        let mut settler = Settler::new(self.plan.notices.clone(), self.health.clone());
        self.further.parts().iter().chain([own]).for_each(|part| settler.add(part));
        settler.add_process(self.wiring.process());
        Some(settler)
    }

    async fn prepare(&mut self, keeps_others: bool) -> Result<Vec<Part>, ProgramError> {
        self.stop().await;
        self.in_background(move |plan| plan.prepare(keeps_others)).await
    }

    async fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ProgramPlan) -> Result<T, ProgramError> + Send + 'static,
    ) -> Result<T, ProgramError> {
        let plan = self.plan.clone();
        spawn_blocking(move || work(&plan)).await.map_err(|error| self.plan.start_error(&error))?
    }

    /// Waits until a launched program is ready. Returns where it listens.
    pub(crate) async fn wait_until_started(
        &mut self,
        port: u16,
    ) -> Result<InstanceAddress, ProgramError> {
        let began = Instant::now();
        let deadline = began + self.plan.start_timeout;
        let view = self.wiring.view_of_program();
        let search = self.wiring.search(&self.plan, port)?;
        let timeline = self.timeline.clone();
        let listening = self.wait_for_port(search, port, deadline);
        let address = with_timers(timeline.clone(), || !view.has_any(&[port]), listening).await?;
        let output = self.running.as_ref().map(|running| running.own.output.probe());
        let is_silent = || output.as_ref().is_some_and(|output| output.lacks_text());
        with_timers(timeline.clone(), is_silent, self.wait_until_ready(deadline)).await?;
        self.rest_after_connection().await;
        let listened = began.elapsed();
        // A program that never rests would make any start time look too short.
        let has_rested = self.settle_start(deadline).await;
        let took = if has_rested { began.elapsed() } else { listened };
        self.start_time = took.saturating_sub(self.plan.readiness.wait);
        if let Err(error) = self.start_later_images().await {
            self.stop().await;
            return Err(error);
        }
        self.allow_exits();
        if self.plan.rules().image.is_some() {
            machine::note_overlay(&self.plan.store().versions());
        }
        info!(at = %address, "the service's program runs");
        let guard = self.guard_id().filter(|_guard| self.wiring.is_on_machine());
        let open = guard.map(|guard| reachable::open_ports(guard, port, self.plan.rules()));
        self.plan.notices.set_reachable(open.unwrap_or_default());
        Ok(address)
    }

    async fn start_later_images(&mut self) -> Result<(), ProgramError> {
        let Some(running) = &mut self.running else { return Ok(()) };
        for image in std::mem::take(&mut running.later) {
            let count = self.further.parts().len();
            self.further.start(image, &mut self.wiring).await?;
            if let Some((settler, started)) =
                running.settler.as_mut().zip(self.further.parts().get(count))
            {
                settler.add(started);
            }
        }
        Ok(())
    }

    /// Waits for the work that follows a start. Returns `false` if that has not ended.
    async fn settle_start(&mut self, deadline: Instant) -> bool {
        timed::finish_start(self.timeline.as_ref(), &self.plan, deadline).await;
        if self.plan.behaviour().settles_start
            && let Some(settler) = self.settler()
        {
            settler.start_deadline = Some(deadline);
            let is_idle = settler.wait().await;
            settler.start_deadline = None;
            return is_idle;
        }
        !self.has_unfinished_timers().await
    }

    /// What it draws for the connection that found its port must precede the first request.
    async fn rest_after_connection(&mut self) {
        let guard = self.running.as_ref().and_then(|running| running.own.guard.pid());
        let Some(guard) = guard.filter(|_guard| self.plan.rules().has(Mechanism::Trace)) else {
            return;
        };
        if self.plan.rules().image.is_some() {
            idle::wait_until_rested(guard, IMAGE_REST, IMAGE_SETTLE_TIMEOUT).await;
        } else {
            idle::wait_until_idle(guard, SETTLE_TIMEOUT).await;
        }
    }

    /// Announces that a request with this agreed time and seed begins.
    pub async fn begin_request(&mut self, time: UnixMillis, seed: Digest) {
        self.begin(time, seed, false).await;
    }

    /// Announces a batch of reads that the log does not hold.
    pub async fn begin_reads(&mut self, time: UnixMillis, seed: Digest) {
        self.begin(time, seed, true).await;
    }

    /// Sets the timeout of a call, of which the wait for the running program is a multiple.
    pub async fn set_call_timeout(&mut self, timeout: Duration) {
        if let Some(timeline) = &self.timeline {
            timeline.lock().await.settler.call_timeout = timeout;
        } else if let Some(settler) = self.settler() {
            settler.call_timeout = timeout;
        }
    }

    fn settler(&mut self) -> Option<&mut Settler> {
        self.running.as_mut()?.settler.as_mut()
    }

    /// Under the mechanism `settle`, waits until the work of the last request has ended.
    async fn settle(&mut self) {
        if let Some(timeline) = &self.timeline {
            timeline.lock().await.rest().await;
        } else if let Some(settler) = self.settler() {
            settler.wait().await;
        }
    }

    async fn begin(&mut self, time: UnixMillis, seed: Digest, is_reading: bool) {
        self.settle().await;
        self.was_called = true;
        if let Some(timeline) = self.timeline.clone() {
            self.catch_up(&timeline, time, seed).await;
        } else if let Some(RunningProgram { file_times: Some(file_times), .. }) = &mut self.running
        {
            file_times.begin_request(Duration::from_millis(time.0));
        }
        if !is_reading {
            self.restart_services(time, seed).await;
        }
        let Some(running) = &mut self.running else { return };
        running.own.on_request();
        self.further.on_request();
        if std::mem::replace(&mut running.is_reading, is_reading) != is_reading
            && !running.own.is_traced
        {
            agreed::set_counting(&layout::temporary(&self.plan.home), !is_reading);
        }
        let message = if is_reading { GuardMessage::BeginReads } else { GuardMessage::Begin };
        self.tell_tracers(message(seed, time)).await;
    }

    /// Announces whether the program executes requests for the first time from now on. Before
    /// edition 3, only then a process that its machine kills ends the whole program.
    pub async fn set_live(&mut self, is_live: bool) {
        if let Some(running) = &mut self.running
            && std::mem::replace(&mut running.is_live, is_live) != is_live
        {
            self.tell_tracers(GuardMessage::Live(is_live)).await;
        }
    }

    /// Announces that the request of a [worker](Self::worker) has ended.
    pub async fn end_request(&mut self) {
        self.tell_tracers(GuardMessage::End).await;
    }

    async fn tell_tracers(&mut self, message: GuardMessage) {
        if let Some(running) = &mut self.running {
            self.further.tell_tracers(message).await;
            running.own.tell_tracer(message).await;
        }
    }

    /// Says in each image's output that a replay has ended.
    pub(crate) fn note_replayed(&self) {
        let own = self.running.iter().map(|running| &running.own);
        for part in own.chain(self.further.parts()) {
            output::append(&part.log, "\n(quorate has replayed the log)\n");
        }
    }

    pub(crate) fn version_rules(&self) -> VersionRules {
        self.running.as_ref().map(|running| running.version_rules.clone()).unwrap_or_default()
    }

    /// Lets a started program of a rehearsal take the requests that were logged under `logged`.
    /// Under other keys, or without any, they would be refused, which looks like lost data.
    pub(crate) fn take_users_of(&mut self, logged: &Profile) {
        let Some(running) = &mut self.running else { return };
        let users = logged.users.clone().map(|logged| match self.plan.rules().users.clone() {
            Some(own) => UserRules { header: own.header, base_url: own.base_url, ..logged },
            None => logged,
        });
        running.version_rules.users = users.map(|rules| Users::new(rules).into());
    }

    pub(crate) fn plan(&self) -> &ProgramPlan {
        &self.plan
    }

    pub(crate) fn health(&self) -> Health {
        self.health.clone()
    }

    pub(crate) fn was_called(&self) -> bool {
        self.was_called
    }

    /// Returns the error if the program has ended by itself.
    pub fn try_wait(&mut self) -> Option<ProgramError> {
        let running = self.running.as_mut()?;
        // The end of a database explains that of its client.
        let of_further = self.wiring.try_wait().or_else(|| self.further.try_wait());
        of_further.or_else(|| running.own.try_wait()).or_else(|| self.failure.clone())
    }

    /// Returns the error if a further image or the name server has ended. The program's last answer
    /// then counts for nothing, because it may only say that its database is gone. If the program
    /// outlives that image, this holds only for an answer that `has_failed`.
    pub(crate) async fn find_ended_image(&mut self, has_failed: bool) -> Option<ProgramError> {
        let of_further = self.further.find_ended(self.running.as_ref()?.is_live).await;
        let ended = of_further.or_else(|| self.wiring.try_wait()).or_else(|| self.failure.clone());
        if ended.is_none() && has_failed { self.find_failed_server().await } else { ended }
    }

    /// Waits until the program ends by itself. Never returns if it is not running.
    pub async fn wait(&mut self) -> ProgramError {
        self.wait_for_end(false).await
    }

    /// Like [`Self::wait`], but returns at any exit of its own image.
    pub(crate) async fn wait_for_crash(&mut self) -> ProgramError {
        self.wait_for_end(true).await
    }

    async fn wait_for_end(&mut self, counts_any_exit: bool) -> ProgramError {
        let Some(RunningProgram { own, .. }) = &mut self.running else {
            return std::future::pending().await;
        };
        if let Some(failure) = &self.failure {
            return failure.clone();
        }
        let own_end = async {
            own.guard.wait().await;
            if counts_any_exit { own.exit_error() } else { own.wait().await }
        };
        tokio::select! {
            biased;
            lost = self.wiring.wait() => lost,
            exit = self.further.wait() => exit,
            exit = own_end => exit,
        }
    }

    /// Stops the program and all its processes, first with `SIGTERM` and then with `SIGKILL`.
    pub async fn stop(&mut self) {
        // The other instances still have the work of this stop ahead.
        self.mailbox = None;
        self.further.stop(Side::Later).await;
        if let Some(running) = &mut self.running {
            running.own.stop().await;
        }
        self.further.stop(Side::Earlier).await;
        self.wiring.stop().await;
        // The handles were kept until now, so a later stop completes a cancelled one.
        self.forget();
    }

    /// Stops a program whose files are kept. It gets time to save what it has acknowledged, and the
    /// files that it writes meanwhile get `time`. Returns how it ended, and its last output.
    pub(crate) async fn stop_after_saving(
        &mut self,
        time: UnixMillis,
        grace: Duration,
    ) -> (Stopped, String) {
        self.set_live(true).await;
        self.settle().await;
        self.run_last_timers(time).await;
        let Some(running) = &mut self.running else { return (Stopped::Clean, String::new()) };
        running.own.wait_until_idle().await;
        let mut file_times = running.file_times.take();
        let mut date_files = || {
            if let Some(file_times) = &mut file_times {
                file_times.begin_request(Duration::from_millis(time.0));
            }
        };
        date_files();
        let mut of_further = (Stopped::Clean, String::new());
        self.further.stop_after_saving(Side::Later, grace, &mut of_further).await;
        let of_own = running.own.stop_after_saving(grace).await;
        self.further.stop_after_saving(Side::Earlier, grace, &mut of_further).await;
        date_files();
        if let Some(lost) = self.wiring.try_wait() {
            of_further = (Stopped::Lost, lost.to_string());
        }
        self.wiring.stop().await;
        let dated = file_times.map_or(Ok(()), FileClock::finish);
        let saved = dated.and_then(|()| {
            own_state::save(&self.plan, &self.further, &running.version_rules, time)
        });
        if let Err(error) = saved {
            of_further = (Stopped::Lost, format!("the state cannot be completed: {error}"));
        }
        self.forget();
        if of_further.0.is_worse_than(of_own.0) { of_further } else { of_own }
    }

    fn forget(&mut self) {
        self.running = None;
        self.further = FurtherImages::default();
        self.wiring = Wiring::default();
        self.timeline = None;
        self.health.clear();
        self.failure = None;
    }

    fn guard_id(&self) -> Option<i32> {
        self.running.as_ref()?.own.guard.pid().map(u32::cast_signed)
    }

    /// Waits until a process listens on the port.
    async fn wait_for_port(
        &mut self,
        mut search: AddressSearch,
        port: u16,
        deadline: Instant,
    ) -> Result<InstanceAddress, ProgramError> {
        let view = self.wiring.view_of_program();
        loop {
            if let Some(error) = self.try_wait() {
                return Err(error);
            }
            let attempt = timeout_at(deadline, search.attempt(|| view.has_any(&[port])));
            if let Ok(Some(address)) = attempt.await {
                return Ok(address);
            }
            if Instant::now() >= deadline {
                let port = self.running.as_ref().map_or(port, |running| running.own.seen_port);
                let image_port = self.other_port_of_image();
                let (command, after, output) = self.give_up().await;
                return Err(ProgramError::NotListening {
                    command,
                    port,
                    image_port,
                    after,
                    output,
                });
            }
            sleep(POLL_PERIOD).await;
        }
    }

    fn other_port_of_image(&self) -> Option<u16> {
        self.plan.rules().image.as_ref()?;
        if self.wiring.has_own_network() {
            let listeners = self.wiring.view_of_program().list();
            // A program that asks for any free port gets a high one, and serves no HTTP there.
            let ports = listeners.iter().map(|listener| listener.address.port());
            return ports.filter(|port| *port < AGREED_PORT).min();
        }
        self.plan.notices.all().into_iter().find_map(|notice| match notice {
            Notice::OwnPort(port) => Some(port),
            _ => None,
        })
    }

    async fn wait_until_ready(&mut self, deadline: Instant) -> Result<(), ProgramError> {
        while self.running.as_ref().is_some_and(|running| !running.own.output.has_found_text()) {
            if let Some(error) = self.try_wait() {
                return Err(error);
            }
            if Instant::now() >= deadline {
                let (command, after, output) = self.give_up().await;
                let text = self.plan.readiness.output.clone().unwrap_or_default();
                return Err(ProgramError::NotReady { command, text, after, output });
            }
            sleep(POLL_PERIOD).await;
        }
        timeout(self.plan.readiness.wait, self.wait()).await.map_or(Ok(()), Err)
    }

    /// Stops a program that took too long. Returns its command line, timeout and last output.
    async fn give_up(&mut self) -> (String, Duration, String) {
        let output = self
            .running
            .as_ref()
            .map(|running| running.own.output.last_lines())
            .unwrap_or_default();
        self.stop().await;
        (self.plan.version.line().to_owned(), self.plan.start_timeout, output)
    }
}

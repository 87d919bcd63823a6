//! Runs an instance of the session tier as several traced processes, each with its own relay.

use super::{
    BODY_BYTES_MAX, RelayPlan, SessionLimits,
    instance::{Blocked, ExitReason, InstanceEvent, plan, restart_on_machine},
    open_relay,
};
use crate::Failure;
use quorate_client::Endpoint;
use quorate_config::init::ProgramSetup;
use quorate_host::{
    agreed::AgreedValues,
    program::{Program, ProgramError, ProgramPlan, machine},
};
use quorate_sandbox::NoticeBoard;
use quorate_session::workers::{Worker, WorkerPool};
use quorate_system::Restart;
use quorate_types::{Digest, UnixMillis};
use quorate_version::{Mechanism, Profile};
use std::{path::Path, time::Duration};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::sleep,
};

/// The workers of one instance, before their start.
pub(crate) struct Workers {
    /// Each one's plan, and the channel from which its relay takes the request's name.
    plans: Vec<(ProgramPlan, watch::Sender<String>)>,
    listener: TcpListener,
    endpoint: Endpoint,
    timeout: Duration,
}

fn check_rules(rules: &Profile) -> Result<(), &'static str> {
    if !rules.has(Mechanism::Trace) {
        return Err("--workers needs `trace` in --agree");
    }
    if rules.has(Mechanism::Timers) {
        return Err("the session tier lacks `timers`, because it has no log for them to follow");
    }
    Ok(())
}

impl Workers {
    /// Opens the relays to the gate, and plans the workers in folders below `home`.
    pub(crate) async fn open(
        spec: &ProgramSetup,
        limits: &SessionLimits,
        relays: &RelayPlan<'_>,
        home: &Path,
        agreed: AgreedValues,
        blocked: Blocked,
    ) -> Result<Self, Failure> {
        machine::check_mechanism(Mechanism::Trace)
            .map_err(|error| Failure::failed(error.code(), error))?;
        check_rules(&spec.rules()).map_err(|reason| Failure::usage("program-options", reason))?;
        let mut plans = Vec::new();
        for number in 0..limits.workers.unwrap_or(1) {
            let ((url, relay), (name, named)) =
                (open_relay(relays, None).await?, watch::channel(String::new()));
            tokio::spawn(relay.naming(named).run());
            let plan =
                plan(spec, &url, home.join(format!("w{number}")), agreed.clone(), blocked.clone())?;
            plans.push((plan, name));
        }
        let bound =
            TcpListener::bind("127.0.0.1:0").await.and_then(|it| Ok((it.local_addr()?, it)));
        let (address, listener) =
            bound.map_err(|error| Failure::failed("session-listen", error))?;
        let endpoint =
            Endpoint::parse(&address.to_string()).map_err(|it| Failure::failed(it.code(), &it))?;
        Ok(Self { plans, listener, endpoint, timeout: limits.timeout() })
    }

    pub(super) fn report_to(&mut self, notices: &NoticeBoard) {
        self.plans.iter_mut().for_each(|(plan, _)| plan.notices = notices.clone());
    }

    /// Runs the workers until `shutdown` is set. The instance counts as started once all run.
    pub(super) async fn supervise(
        self,
        restart: Restart,
        events: mpsc::Sender<InstanceEvent>,
        shutdown: watch::Receiver<bool>,
    ) {
        let id = self.plans.first().map_or(0, |it| it.0.number);
        let mut tasks = JoinSet::new();
        let mut handles = Vec::new();
        let (changes, mut changed) = mpsc::unbounded_channel();
        for (number, (plan, name)) in self.plans.into_iter().enumerate() {
            let ((commands, received), changes) = (mpsc::channel(1), changes.clone());
            let report = move |ended| drop(changes.send((number, ended)));
            tasks.spawn(run(Program::worker(plan), restart, received, report, shutdown.clone()));
            handles.push(WorkerHandle { commands, name });
        }
        drop(changes);
        let mut running = vec![false; handles.len()];
        tasks.spawn(WorkerPool::new(handles, BODY_BYTES_MAX, self.timeout).run(self.listener));
        // The channel closes once every worker has stopped its program.
        while let Some((number, ended)) = changed.recv().await {
            running[number] = Option::is_none(&ended);
            let event = match ended {
                Some(reason) => InstanceEvent::Ended(id, reason),
                None if running.contains(&false) => continue,
                None => InstanceEvent::Started(id, self.endpoint.clone()),
            };
            // Nobody reads events during a shutdown, which must not wait for that.
            let _ = events.try_send(event);
        }
    }
}

enum Command {
    Begin(UnixMillis, Digest, oneshot::Sender<Endpoint>),
    End { is_answered: bool },
}

struct WorkerHandle {
    commands: mpsc::Sender<Command>,
    name: watch::Sender<String>,
}

impl Worker for WorkerHandle {
    async fn begin(&mut self, name: &str, time: UnixMillis, seed: Digest) -> Option<Endpoint> {
        let (reply, endpoint) = oneshot::channel();
        self.commands.send(Command::Begin(time, seed, reply)).await.ok()?;
        endpoint.await.ok().inspect(|_| drop(self.name.send_replace(name.to_owned())))
    }

    async fn end(&mut self, is_answered: bool) {
        self.name.send_replace(String::new());
        // This fails only during a shutdown.
        let _ = self.commands.send(Command::End { is_answered }).await;
    }
}

/// Keeps one worker running. Reports `None` at each start, and the reason for each end.
async fn run(
    mut program: Program,
    mut restart: Restart,
    mut commands: mpsc::Receiver<Command>,
    report: impl Fn(Option<ExitReason>) + Sync,
    mut shutdown: watch::Receiver<bool>,
) {
    let attempts = async {
        loop {
            let reason = match restart_on_machine(&mut program).await {
                Ok(endpoint) => {
                    report(None);
                    serve(&mut program, &endpoint, &mut commands).await
                }
                Err(error) => exit_reason(&error),
            };
            report(Some(reason));
            program.stop().await;
            let Some(pause) = restart.next_pause() else { return };
            sleep(pause).await;
        }
    };
    tokio::select! {
        () = attempts => {}
        _ = shutdown.wait_for(|it| *it) => {}
    }
    program.stop().await;
}

/// Announces requests to a running worker, until it has to restart.
async fn serve(
    program: &mut Program,
    endpoint: &Endpoint,
    commands: &mut mpsc::Receiver<Command>,
) -> ExitReason {
    loop {
        let command = tokio::select! {
            error = program.wait() => return exit_reason(&error),
            Some(command) = commands.recv() => command,
        };
        let Command::Begin(time, seed, reply) = command else { continue };
        program.begin_request(time, seed).await;
        let _ = reply.send(endpoint.clone());
        if !matches!(commands.recv().await, Some(Command::End { is_answered: true })) {
            let reason = "a worker did not answer its request".to_owned();
            let silent = ExitReason { code: "program-ended", reason };
            return program.try_wait().as_ref().map_or(silent, exit_reason);
        }
        program.end_request().await;
    }
}

fn exit_reason(error: &ProgramError) -> ExitReason {
    ExitReason { code: error.code(), reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_need_the_tracer_and_have_no_timers() {
        let check = |all: &[Mechanism]| {
            check_rules(&Profile::NEWEST.with(all.iter().copied().collect(), Vec::new()))
        };
        assert_eq!(check(&[Mechanism::Trace]), Ok(()));
        assert!(check(&[]).unwrap_err().contains("`trace`"));
        assert!(check(&[Mechanism::Trace, Mechanism::Timers]).unwrap_err().contains("`timers`"));
    }
}

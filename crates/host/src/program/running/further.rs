//! Runs a program's further images. They start before it, and stop after it, in reverse.
//!
//! Each has its own guard, tracer, overlay and process ids. If one ends, the whole program is lost.

use super::{
    IMAGE_REST, IMAGE_SETTLE_TIMEOUT, idle,
    part::{PreparedPart, RunningPart},
    timed,
    timeline::with_timers,
};
use crate::{
    agreed::AgreedValues,
    program::{
        ProgramError, ProgramPlan, Readiness, files,
        messages::GuardMessage,
        port::{ExposedPorts, ProgramPorts},
        sandbox::stop::Stopped,
    },
};
use std::{
    fs::File,
    future::poll_fn,
    io::{BufRead as _, BufReader},
    task::Poll,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// A database creates its files at its first start, so it gets this many times the start time.
const START_FACTOR: u32 = 4;

const POLL_PERIOD: Duration = Duration::from_millis(50);

/// The state of a listener in the kernel's tables.
const LISTENING: &str = "0A";

impl ProgramPlan {
    /// Returns the plan of a further image, which has this command line as a version of its own.
    pub(super) fn of_further(&self, name: &str, command: String) -> Self {
        let own_values = |agreed| AgreedValues { image: Some(name.to_owned()), ..agreed };
        Self {
            command: command.into(),
            home: files::further(&self.home).join(name),
            closed: [&self.closed[..], std::slice::from_ref(&self.home)].concat(),
            agreed: self.agreed.clone().map(own_values),
            start_timeout: self.start_timeout * START_FACTOR,
            readiness: Readiness::default(),
            ..self.clone()
        }
    }

    /// Returns how long the further images may take to save and to start again.
    pub(super) fn further_timeout(&self) -> Duration {
        let each = self.saving.timeout + self.start_timeout * START_FACTOR + IMAGE_SETTLE_TIMEOUT;
        each * self.rules().with.len() as u32
    }
}

/// The images that run, in the order of their start. Dropping this stops them.
#[derive(Debug, Default)]
pub(super) struct FurtherImages(Vec<RunningPart>);

impl FurtherImages {
    /// Starts an image, and waits until it listens. No connection is made, which it would notice.
    pub(super) async fn start(
        &mut self,
        mut prepared: PreparedPart,
        exposed: &ExposedPorts,
    ) -> Result<(), ProgramError> {
        let plan = prepared.part.plan.clone();
        let ports = ProgramPorts::claim(plan.rules(), false);
        let ports = ports.map_err(|error| plan.start_error(&error))?;
        let ports = ports.sharing(exposed, &prepared.part.exposed);
        let real_ports = ports.own_exposed.clone();
        prepared.network_of = self.first_guard();
        let deadline = Instant::now() + plan.start_timeout;
        let timeline = prepared.timeline.clone();
        let running = prepared.start(ports, false).await?;
        let guard = running.guard.pid().unwrap_or_default();
        self.0.push(running);
        let listens = || is_listening(guard, &real_ports);
        let started = self.wait_until(listens, &plan, deadline);
        with_timers(timeline.clone(), || !listens(), started).await?;
        idle::wait_until_rested(guard, IMAGE_REST, IMAGE_SETTLE_TIMEOUT).await;
        timed::finish_start(timeline.as_ref(), Duration::ZERO).await;
        Ok(())
    }

    async fn wait_until(
        &mut self,
        listens: impl Fn() -> bool,
        plan: &ProgramPlan,
        deadline: Instant,
    ) -> Result<(), ProgramError> {
        while !listens() {
            self.try_wait().map_or(Ok(()), Err)?;
            if let Some(last) = self.0.last()
                && Instant::now() >= deadline
            {
                return Err(ProgramError::NotListening {
                    command: last.command.clone(),
                    port: last.seen_port,
                    image_port: None,
                    after: plan.start_timeout,
                    output: last.output.last_lines(),
                });
            }
            sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    pub(super) fn guards(&self) -> impl Iterator<Item = u32> {
        self.0.iter().filter_map(|image| image.guard.pid())
    }

    pub(super) fn parts(&self) -> &[RunningPart] {
        &self.0
    }

    /// Returns the guard that has made the network of a sealed program.
    pub(super) fn first_guard(&self) -> Option<u32> {
        self.guards().next()
    }

    pub(super) fn on_request(&mut self) {
        self.0.iter_mut().for_each(RunningPart::on_request);
    }

    pub(super) async fn tell_tracers(&mut self, message: GuardMessage) {
        for image in &mut self.0 {
            image.tell_tracer(message).await;
        }
    }

    pub(super) fn try_wait(&mut self) -> Option<ProgramError> {
        self.0.iter_mut().find_map(|image| image.guard.has_exited().then(|| image.exit_error()))
    }

    /// Like [`Self::try_wait`], but finds every end that the program can have noticed: a tracer
    /// closes its pipe before its image's sockets close.
    pub(super) async fn find_ended(&mut self, is_live: bool) -> Option<ProgramError> {
        for image in &mut self.0 {
            if has_ended(image, is_live).await {
                return Some(image.exit_error());
            }
        }
        None
    }

    /// Waits until one exits. Never returns if there are none.
    pub(super) async fn wait(&mut self) -> ProgramError {
        let mut exits = Vec::from_iter(self.0.iter_mut().map(|image| {
            Box::pin(async {
                image.guard.wait().await;
                image.exit_error()
            })
        }));
        poll_fn(|context| {
            let mut polled = exits.iter_mut().map(|exit| exit.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    pub(super) async fn stop(&mut self) {
        for image in self.0.iter_mut().rev() {
            image.stop().await;
        }
    }

    /// Lets each image save. Returns how the first has ended that did not, and its output.
    pub(super) async fn stop_after_saving(&mut self, grace: Duration) -> (Stopped, String) {
        let mut outcome = (Stopped::Clean, String::new());
        for image in self.0.iter_mut().rev() {
            image.wait_until_idle().await;
            let had_ended = has_ended(image, true).await;
            let (stopped, output) = image.stop_after_saving(grace).await;
            let stopped = if had_ended { Stopped::Lost } else { stopped };
            if stopped != Stopped::Clean
                && (outcome.0 == Stopped::Clean || stopped == Stopped::Lost)
            {
                outcome = (stopped, format!("{output}\n(that was the image of {})", image.command));
            }
        }
        outcome
    }
}

/// Repeats the last message about replays, which changes nothing.
async fn has_ended(image: &mut RunningPart, is_live: bool) -> bool {
    image.guard.write_input(&GuardMessage::Live(is_live).encode()).await.is_err()
}

/// Whether a process listens on one of these ports, in a guard's network. The tables begin with the
/// listeners.
pub(super) fn is_listening(guard: u32, ports: &[u16]) -> bool {
    let listening_port = |line: String| {
        let mut fields = line.split_whitespace();
        let (_address, port) = fields.nth(1)?.rsplit_once(':')?;
        if fields.nth(1)? == LISTENING { u16::from_str_radix(port, 16).ok() } else { None }
    };
    let tables = ["tcp", "tcp6"].map(|name| File::open(format!("/proc/{guard}/net/{name}")));
    tables.into_iter().flatten().any(|table| {
        let lines = BufReader::new(table).lines().skip(1).map_while(Result::ok);
        lines.map_while(listening_port).any(|port| ports.contains(&port))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::Port;
    use std::net::TcpListener;

    #[test]
    fn a_listener_is_found_without_a_connection() {
        let port = Port::claim().unwrap();
        assert!(!is_listening(std::process::id(), &[port.number()]));
        let listener = TcpListener::bind(("127.0.0.1", port.number())).unwrap();
        assert!(is_listening(std::process::id(), &[1, port.number()]));
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err());
    }
}

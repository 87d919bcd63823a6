//! Starts one instance of the session tier with the gate as its database, and keeps it running.

use super::workers::Workers;
use crate::{Console, Failure};
use quorate_client::Endpoint;
use quorate_config::init::ProgramSetup;
use quorate_host::{
    agreed::AgreedValues,
    program::{Program, ProgramError, ProgramPlan, SecretFolders},
};
use quorate_sandbox::{NoticeBoard, POSTGRES_SOCKETS};
use quorate_system::Restart;
use quorate_version::{Profile, Version};
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::sleep,
};

/// How long a program may take until it listens.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The restart policy for a program that has exited.
pub(crate) const RESTART: Restart = Restart::after(Duration::from_secs(1));

/// Why a program that still runs has to restart.
pub(crate) const SILENT: &str = "the program answered none of its last requests within --max-time";

/// An event in the life of an instance.
pub(crate) enum InstanceEvent {
    Started(u16, Endpoint),
    Ended(u16, ExitReason),
}

/// The reason why an instance is not running.
pub(crate) struct ExitReason {
    pub(crate) code: &'static str,
    pub(crate) reason: String,
}

/// An instance that is about to be started.
pub(crate) enum TierInstance {
    /// One process, whose modules name its requests.
    Single {
        plan: Box<ProgramPlan>,
        /// The text before the command line, which loads those modules.
        loader_prefix: String,
        is_silent: Arc<Notify>,
    },
    Workers(Workers),
}

/// The paths and ports that an instance may not reach.
#[derive(Clone, Default)]
pub(crate) struct Blocked {
    /// The folders with keys. The targets of their links are blocked too.
    pub(crate) keys: Vec<PathBuf>,
    /// The folders of other instances. Their links lead to packages that all instances need.
    pub(crate) other_homes: Vec<PathBuf>,
    pub(crate) ports: Vec<u16>,
}

impl TierInstance {
    /// Plans the instance that uses the gate's database URL `url` and the private folder `home`.
    /// The modules that it loads are written to `modules`.
    pub(crate) fn new(
        spec: &ProgramSetup,
        url: &str,
        home: PathBuf,
        modules: &Path,
        agreed: AgreedValues,
        blocked: Blocked,
    ) -> Result<Self, Failure> {
        let mut plan = plan(spec, url, home, agreed, blocked)?;
        let line = quorate_session::program::prepare(modules, plan.version.line());
        let line = line.map_err(|error| Failure::file(modules, &error))?;
        plan.exceptions
            .open
            .push(std::path::absolute(modules).map_err(|it| Failure::file(modules, &it))?);
        let loader_prefix = line.strip_suffix(plan.version.line()).unwrap_or_default().to_owned();
        let rules = Profile { edition: spec.version.edition.unwrap_or(1), ..Profile::default() };
        let version = Version::new(rules, &line).with_files_of(&plan.version);
        let plan = Box::new(ProgramPlan { version, ..plan });
        Ok(Self::Single { plan, loader_prefix, is_silent: Arc::default() })
    }

    /// Returns a function that restarts the program, because it has stopped answering. Workers
    /// restart by themselves.
    pub(crate) fn restarter(&self) -> impl Fn() + use<> {
        let is_silent = match self {
            Self::Single { is_silent, .. } => Arc::clone(is_silent),
            Self::Workers(_) => Arc::default(),
        };
        move || is_silent.notify_waiters()
    }

    /// Sends the notices about the program to a board.
    pub(crate) fn reporting_to(mut self, notices: &NoticeBoard) -> Self {
        match &mut self {
            Self::Single { plan, .. } => plan.notices = notices.clone(),
            Self::Workers(workers) => workers.report_to(notices),
        }
        self
    }

    /// Runs the program until `shutdown` is set, and restarts it according to `restart`.
    pub(crate) async fn supervise(
        self,
        mut restart: Restart,
        events: mpsc::Sender<InstanceEvent>,
        mut shutdown: watch::Receiver<bool>,
    ) {
        let (id, plan, loader_prefix, is_silent) = match self {
            Self::Single { plan, loader_prefix, is_silent } => {
                (plan.number, *plan, loader_prefix, is_silent)
            }
            Self::Workers(workers) => return workers.supervise(restart, events, shutdown).await,
        };
        // The command line is shown as it was typed.
        let ended = |error: &ProgramError| ExitReason {
            code: error.code(),
            reason: error.to_string().replace(&loader_prefix, ""),
        };
        let mut program = Program::new(plan);
        loop {
            let attempt = async {
                let reason = match restart_on_machine(&mut program).await {
                    Ok(endpoint) => {
                        let _ = events.send(InstanceEvent::Started(id, endpoint)).await;
                        tokio::select! {
                            error = program.wait() => ended(&error),
                            () = is_silent.notified() => {
                                ExitReason { code: "program-ended", reason: SILENT.to_owned() }
                            }
                        }
                    }
                    Err(error) => ended(&error),
                };
                let _ = events.send(InstanceEvent::Ended(id, reason)).await;
                program.stop().await;
                sleep(restart.next_pause()?).await;
                Some(())
            };
            tokio::select! {
                again = attempt => if again.is_none() { break },
                _ = shutdown.wait_for(|shutdown| *shutdown) => break,
            }
        }
        program.stop().await;
    }
}

/// Restarts a program that has a gate, and so shares the machine's network.
pub(super) async fn restart_on_machine(program: &mut Program) -> Result<Endpoint, ProgramError> {
    let address = program.restart().await?;
    address.on_machine().cloned().ok_or_else(|| ProgramError::Start {
        command: address.to_string(),
        reason: "the URL of its gate has no port".to_owned(),
    })
}

/// Plans one process that uses the database URL `url` and the private folder `home`.
pub(super) fn plan(
    spec: &ProgramSetup,
    url: &str,
    home: PathBuf,
    agreed: AgreedValues,
    blocked: Blocked,
) -> Result<ProgramPlan, Failure> {
    let parts = split_url(url).ok_or_else(|| {
        Failure::usage("session-database", "this is not a URL that the gate printed")
            .hint("postgres://r0:PASSWORD@HOST:PORT/NAME")
    })?;
    let [user, password, host, port, name] = parts;
    let number = user.trim_start_matches('r').parse().unwrap_or(0);
    let variables = [
        ("PGHOST", host),
        ("PGPORT", port),
        ("PGUSER", user),
        ("PGPASSWORD", password),
        ("PGDATABASE", name),
        // The relay adds TLS. Some drivers demand it unless they are told otherwise.
        ("PGSSLMODE", "disable"),
        ("DATABASE_URL", url),
    ];
    // No deployment switches all members at once, so the default must not follow the release.
    let mut version = Version::new(spec.rules_in(1), &spec.version.line.replace("{database}", url));
    version.files.clone_from(&spec.version.files);
    Ok(ProgramPlan {
        version,
        number,
        home,
        secret_folders: SecretFolders { keys: blocked.keys.clone(), data: Vec::new() },
        // The gate is the program's only way to the database.
        closed: [blocked.keys, blocked.other_homes, POSTGRES_SOCKETS.map(PathBuf::from).into()]
            .concat(),
        closed_ports: blocked.ports,
        gate_port: port.parse().ok(),
        variables: variables.map(|(name, it)| (name.to_owned(), it.to_owned())).into(),
        agreed: Some(agreed),
        start_timeout: spec.start_timeout_ms.map_or(START_TIMEOUT, Duration::from_millis),
        readiness: spec.readiness.clone(),
        ..ProgramPlan::default()
    })
}

/// Splits a URL that the gate printed into user, password, host, port and database name.
fn split_url(url: &str) -> Option<[&str; 5]> {
    let (login, location) = url.strip_prefix("postgres://")?.split_once('@')?;
    let ((user, password), (address, name)) = (login.split_once(':')?, location.split_once('/')?);
    let (host, port) = address.rsplit_once(':')?;
    Some([user, password, host, port, name])
}

/// Reports that an instance started or exited.
pub(crate) fn print_event(console: &Console, event: &InstanceEvent) {
    match event {
        InstanceEvent::Started(id, endpoint) => {
            let url = endpoint.to_string();
            let json = json!({ "event": "instance-restored", "id": id, "url": url });
            console.result(&json, format_args!("r{id}'s instance runs again"));
        }
        InstanceEvent::Ended(id, ExitReason { code, reason }) => {
            let json =
                json!({ "event": "instance-lost", "id": id, "code": code, "reason": reason });
            console.result(&json, format_args!("r{id}'s instance ended: {reason}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_instance_that_exits_restarts_only_if_the_policy_says_so() {
        for (restart, restarts) in [(Restart::NEVER, false), (RESTART, true)] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path();
            let url = "postgres://r0:secret@127.0.0.1:1/shop";
            // Without the common secret, every start fails before a process exists.
            let agreed = AgreedValues::at_genesis(path.to_owned(), 0);
            let spec = ProgramSetup::default();
            let home = path.join("home");
            let instance =
                TierInstance::new(&spec, url, home, path, agreed, Blocked::default()).unwrap();
            let ((events, mut receiver), (_end, ended)) = (mpsc::channel(1), watch::channel(false));
            tokio::spawn(instance.supervise(restart, events, ended));
            assert!(matches!(receiver.recv().await, Some(InstanceEvent::Ended(..))));
            assert_eq!(receiver.recv().await.is_some(), restarts);
        }
    }

    #[test]
    fn the_links_of_another_instance_close_nothing() {
        let keys = PathBuf::from("keys");
        let other = PathBuf::from("r1");
        let blocked =
            Blocked { keys: vec![keys.clone()], other_homes: vec![other.clone()], ports: vec![] };
        let url = "postgres://r0:secret@127.0.0.1:1/shop";
        let agreed = AgreedValues::at_genesis(keys.clone(), 0);
        let plan = plan(&ProgramSetup::default(), url, "r0".into(), agreed, blocked).unwrap();
        assert!(plan.closed.contains(&keys) && plan.closed.contains(&other));
        assert_eq!(plan.secret_folders, SecretFolders { keys: vec![keys], data: vec![] });
    }
}

//! Tests of the gate with a real database.

mod alone;
mod caches;
mod differential;
mod drivers;
mod faults;
mod postgres;
mod requests;
mod rules;
mod slow;
mod transactions;

use super::*;
use postgres::{Postgres, ReservedPort};
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// A timeout that no test reaches, however busy the machine is.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A gate and its database, both for one test.
pub(crate) struct Fixture {
    pub(crate) postgres: Postgres,
    dir: TempDir,
    core: Arc<Core>,
    urls: Vec<String>,
    incidents: broadcast::Receiver<Incident>,
    running: JoinHandle<()>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.running.abort();
    }
}

fn options(postgres: &Postgres, dir: &TempDir) -> GateOptions {
    GateOptions {
        listen: "127.0.0.1:0".parse().unwrap(),
        upstream: postgres.database(),
        reader: None,
        tls: None,
        keys: Vec::new(),
        replicas: 3,
        dir: dir.path().to_owned(),
        connections_max: 20,
        vote_timeout: TIMEOUT,
        idle_timeout: TIMEOUT,
    }
}

impl Fixture {
    /// Returns `None` if PostgreSQL is not installed.
    async fn new() -> Option<Self> {
        Self::with_options(|_| {}).await
    }

    /// Keeps the audit log in memory, if the system has a folder for that.
    async fn in_memory() -> Option<Self> {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Self::in_dir(dir.unwrap(), |_| {}).await
    }

    async fn with_options(change: impl FnOnce(&mut GateOptions)) -> Option<Self> {
        Self::in_dir(tempfile::tempdir().unwrap(), change).await
    }

    async fn in_dir(dir: TempDir, change: impl FnOnce(&mut GateOptions)) -> Option<Self> {
        let postgres = tokio::task::spawn_blocking(Postgres::start).await.unwrap()?;
        let mut options = options(&postgres, &dir);
        change(&mut options);
        let gate = Gate::open(options).await.unwrap();
        let urls = (0..3).map(|id| gate.url(id).unwrap()).collect();
        let (incidents, core) = (gate.incidents(), Arc::clone(&gate.core));
        let running = tokio::spawn(gate.run());
        let it = Self { postgres, dir, core, urls, incidents, running };
        let table = "CREATE TABLE accounts (id int PRIMARY KEY, name text, balance int DEFAULT 0)";
        it.query_directly(table).await;
        Some(it)
    }

    /// Runs a statement on the database, without the gate.
    async fn query_directly(&self, sql: &str) -> Option<String> {
        let mut upstream = Upstream::connect(&self.postgres.database()).await.unwrap();
        upstream.query_text(sql).await.unwrap()
    }

    /// Waits until a direct query returns this result.
    async fn wait_for_result(&self, sql: &str, answer: &str) {
        wait_until(sql, async || self.query_directly(sql).await.as_deref() == Some(answer)).await;
    }

    /// Connects an instance with these settings.
    async fn connect(&self, id: u16, options: &str) -> io::Result<Upstream> {
        let url = format!("{}?options={options}", self.urls[usize::from(id)]);
        Upstream::connect(&Database::parse(&url).unwrap()).await
    }

    /// Connects an instance, and names its request.
    async fn replica(&self, id: u16, session: &str) -> Upstream {
        let mut upstream = self.connect(id, "").await.unwrap();
        if !session.is_empty() {
            let set = format!("SELECT set_config('quorate.session', '{session}', false)");
            upstream.query_text(&set).await.unwrap();
        }
        upstream
    }

    async fn replicas(&self, session: &str) -> [Upstream; 3] {
        [
            self.replica(0, session).await,
            self.replica(1, session).await,
            self.replica(2, session).await,
        ]
    }

    fn log(&self) -> AuditSummary {
        AuditSummary::read(&self.dir.path().join(AUDIT_LOG)).unwrap()
    }
}

impl Upstream {
    fn put_query(&mut self, sql: &str) -> io::Result<()> {
        postgres_protocol::message::frontend::query(sql, &mut self.out)
    }

    async fn read_text(&mut self) -> io::Result<Option<String>> {
        Ok(self.rows().await?.into_iter().flatten().next())
    }
}

/// Runs a statement on all these connections at the same time.
async fn run_on_all(replicas: &mut [Upstream], sql: &str) -> Vec<Result<Option<String>, String>> {
    let mut answers = Vec::new();
    for upstream in replicas.iter_mut() {
        upstream.put_query(sql).unwrap();
        upstream.send().await.unwrap();
    }
    for upstream in replicas {
        answers.push(upstream.read_text().await.map_err(|error| error.to_string()));
    }
    answers
}

fn all_ok(text: &str) -> Vec<Result<Option<String>, String>> {
    vec![Ok(Some(text.to_owned())); 3]
}

/// Waits for a condition.
async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = std::time::Instant::now();
    while !condition().await {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Counts the transactions that the gate holds open.
const OPEN_TRANSACTIONS: &str =
    "SELECT count(*) FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'";

/// Sends a statement without waiting for the reply.
async fn send(upstream: &mut Upstream, sql: &str) {
    upstream.put_query(sql).unwrap();
    upstream.send().await.unwrap();
}

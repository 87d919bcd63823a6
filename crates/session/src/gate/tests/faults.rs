//! Checks that accounts add up despite a Byzantine instance and killed processes.

use super::*;
use std::{
    collections::BTreeSet,
    env,
    process::{Child, Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};
use tokio::task::{JoinSet, block_in_place};

/// The number of accounts. Each starts at zero.
const ACCOUNTS: usize = 10;

/// The behaviour of an instance.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Behaviour {
    Correct,
    ChangesTheAmount,
    Repeats,
    HoldsOpen,
    Floods,
    Dies,
}

/// Returns the statements of session `n`, which records a transfer and moves the money.
fn transfer(n: usize, behaviour: Behaviour) -> Vec<String> {
    let (from, to) = (n % ACCOUNTS, (n / 7) % ACCOUNTS);
    // Rows are locked in a fixed order, so that sessions cannot deadlock.
    let mut moves = [(from, '-'), (to, '+')];
    moves.sort_unstable();
    let amount = if behaviour == Behaviour::ChangesTheAmount { n + 500 } else { n };
    let mut all = vec![format!(
        "/*quorate.session='t{n}'*/ BEGIN; INSERT INTO transfers VALUES ({n}, {from}, {to})"
    )];
    all.extend(moves.map(|(id, sign)| {
        format!("UPDATE accounts SET balance = balance {sign} {amount} WHERE id = {id}")
    }));
    all.push("COMMIT".to_owned());
    match behaviour {
        Behaviour::Correct | Behaviour::ChangesTheAmount => {}
        Behaviour::Repeats => all.extend(all.clone()),
        Behaviour::HoldsOpen | Behaviour::Dies => all.truncate(2),
        Behaviour::Floods => all.extend(vec!["UPDATE accounts SET balance = 0".to_owned(); 500]),
    }
    all
}

/// Runs a session on one instance. Returns the connection if all statements succeeded.
async fn run(connection: Option<Upstream>, n: usize, behaviour: Behaviour) -> Option<Upstream> {
    let mut upstream = connection?;
    for sql in transfer(n, behaviour) {
        match behaviour {
            Behaviour::Floods => upstream.put_query(&sql).ok()?,
            _ => drop(upstream.query_text(&sql).await.ok()?),
        }
    }
    upstream.send().await.ok()?;
    (behaviour != Behaviour::Dies).then_some(upstream)
}

/// The state that all clients share.
#[derive(Default)]
struct Progress {
    next: AtomicUsize,
    confirmed: Mutex<BTreeSet<usize>>,
    is_over: AtomicBool,
}

/// Runs sessions one after the other. The third instance misbehaves in every eighth, and is silent
/// in the others.
async fn client(gates: [Database; 3], progress: Arc<Progress>) {
    use Behaviour::{ChangesTheAmount, Correct, Dies, Floods, HoldsOpen, Repeats};
    let (mut r0, mut r1, mut faulty) = (None, None, JoinSet::new());
    while !progress.is_over.load(Ordering::Relaxed) {
        // Connect both first: one alone would wait until its vote times out.
        if r0.is_none() || r1.is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            r0 = Upstream::connect(&gates[0]).await.ok();
            r1 = Upstream::connect(&gates[1]).await.ok();
            continue;
        }
        let n = progress.next.fetch_add(1, Ordering::Relaxed);
        if n.is_multiple_of(8) {
            let behaviour = [ChangesTheAmount, Repeats, HoldsOpen, Floods, Dies][n / 8 % 5];
            faulty.spawn(run(Upstream::connect(&gates[2]).await.ok(), n, behaviour));
        }
        (r0, r1) = tokio::join!(run(r0, n, Correct), run(r1, n, Correct));
        if r0.is_some() || r1.is_some() {
            progress.confirmed.lock().unwrap().insert(n);
        }
    }
}

/// A gate in a separate process, which gets SIGKILL when this value is dropped.
struct GateProcess(Child);

impl GateProcess {
    async fn start(fixture: &Fixture, listen: SocketAddr) -> (Self, [Database; 3]) {
        let folder = fixture.dir.path().join("process");
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "gate::tests::faults::a_gate_in_a_process", "--ignored"])
            .env("GATE", format!("{} {listen} {}", fixture.postgres.url(), folder.display()))
            .stdout(Stdio::null())
            .spawn();
        let process = Self(child.unwrap());
        wait_until("there are passwords", async || folder.join(PASSWORDS).exists()).await;
        let passwords = load_or_create_passwords(&folder.join(PASSWORDS), 3).unwrap();
        let url = |id: usize| format!("postgres://r{id}:{}@{listen}/shop", passwords[id]);
        let gates = [0, 1, 2].map(|id| Database::parse(&url(id)).unwrap());
        wait_until("the gate serves", async || Upstream::connect(&gates[0]).await.is_ok()).await;
        (process, gates)
    }

    fn log(fixture: &Fixture) -> AuditSummary {
        AuditSummary::read(&fixture.dir.path().join("process").join(AUDIT_LOG)).unwrap()
    }
}

impl Drop for GateProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "started by the tests that kill it"]
async fn a_gate_in_a_process() {
    let Ok(arguments) = env::var("GATE") else { return };
    let arguments: Vec<&str> = arguments.splitn(3, ' ').collect();
    let options = GateOptions {
        listen: arguments[1].parse().unwrap(),
        upstream: Database::parse(arguments[0]).unwrap(),
        reader: None,
        tls: None,
        keys: Vec::new(),
        replicas: 3,
        dir: arguments[2].into(),
        connections_max: 20,
        vote_timeout: Duration::from_secs(20),
        idle_timeout: Duration::from_secs(20),
    };
    Gate::open(options).await.unwrap().run().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_sessions_under_all_faults_leave_accounts_that_add_up() {
    let Some(mut fixture) = Fixture::new().await else { return };
    fixture.query_directly("CREATE TABLE transfers (amount int, payer int, payee int)").await;
    fixture
        .query_directly(&format!("INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS} - 1)"))
        .await;
    let port = ReservedPort::reserve();
    let (mut gate, gates) = GateProcess::start(&fixture, port.address()).await;
    let progress = Arc::new(Progress::default());
    let clients: JoinSet<_> =
        (0..8).map(|_| client(gates.clone(), Arc::clone(&progress))).collect();
    for round in 1..=10 {
        let confirmed = || progress.confirmed.lock().unwrap().len();
        wait_until("more sessions are confirmed", async || confirmed() >= 100 * round).await;
        match round {
            3 | 7 => block_in_place(|| fixture.postgres.crash()),
            10 => {}
            _ => {
                drop(gate);
                gate = GateProcess::start(&fixture, port.address()).await.0;
            }
        }
    }
    wait_until("r2 is reported", async || GateProcess::log(&fixture).deviations > 0).await;
    progress.is_over.store(true, Ordering::Relaxed);
    drop(gate);
    clients.join_all().await;
    // The next start settles the commits without an outcome.
    let _gate = GateProcess::start(&fixture, port.address()).await;

    let wrong = "SELECT count(*) FROM accounts WHERE balance <> \
                 (SELECT sum(amount * ((payee = id)::int - (payer = id)::int)) FROM transfers)";
    assert_eq!(fixture.query_directly(wrong).await.as_deref(), Some("0"));
    let rows = fixture
        .query_directly("SELECT string_agg(amount::text, ' ') FROM transfers")
        .await
        .unwrap();
    let once: BTreeSet<usize> = rows.split(' ').map(|it| it.parse().unwrap()).collect();
    assert_eq!(once.len(), rows.split(' ').count(), "a session was executed twice");
    assert!(progress.confirmed.lock().unwrap().is_subset(&once), "a confirmed session is missing");
    let log = GateProcess::log(&fixture);
    assert_eq!((log.memory.unsettled.len(), log.committed), (0, once.len() as u64));
}

/// Finds the process of a blocked commit.
const HELD: &str = "SELECT pid FROM pg_locks WHERE NOT granted";

/// Makes the instances insert a row, and blocks their COMMIT until the result is dropped.
async fn hold_commit(fixture: &Fixture, replicas: &mut [Upstream]) -> Upstream {
    let mut holder = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    let hold = "CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS \
                'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END'; \
                CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON accounts INITIALLY DEFERRED \
                FOR EACH ROW EXECUTE FUNCTION hold(); SELECT pg_advisory_lock(1)";
    holder.query_text(hold).await.unwrap();
    for upstream in replicas {
        send(upstream, INSERT).await;
    }
    wait_until("the commit waits", async || fixture.query_directly(HELD).await.is_some()).await;
    holder
}

const INSERT: &str = "/*quorate.session='held'*/ BEGIN; INSERT INTO accounts VALUES (1); COMMIT";

/// Checks rule `log-before-execution`.
#[tokio::test(flavor = "multi_thread")]
async fn a_gate_killed_between_a_commit_and_its_reply_settles_it_on_restart() {
    let Some(fixture) = Fixture::new().await else { return };
    let port = ReservedPort::reserve();
    let (gate, gates) = GateProcess::start(&fixture, port.address()).await;
    let connect = async |id: usize| Upstream::connect(&gates[id]).await.unwrap();
    let mut replicas = [connect(0).await, connect(1).await];
    let holder = hold_commit(&fixture, &mut replicas).await;
    drop(gate);
    drop(holder);
    assert_eq!(GateProcess::log(&fixture).memory.unsettled.len(), 1);
    let _gate = GateProcess::start(&fixture, port.address()).await;
    let log = GateProcess::log(&fixture);
    assert_eq!((log.operations, log.committed, log.memory.unsettled.len()), (1, 1, 0));
    // A lagging instance and a Byzantine one cannot repeat the request.
    for answer in run_on_all(&mut [connect(1).await, connect(2).await], INSERT).await {
        assert!(answer.unwrap_err().contains("the request has ended"));
    }
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_server_process_is_killed_is_not_confused_with_a_later_one() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("").await;
    let _holder = hold_commit(&fixture, &mut replicas).await;
    let xid = fixture.log().memory.unsettled.into_values().next().unwrap();
    let process = fixture.query_directly(HELD).await.unwrap();
    assert!(Command::new("kill").args(["-KILL", &process]).status().unwrap().success());
    assert!(replicas[0].read_text().await.is_err());
    // The server may reuse the id for a transaction that commits.
    wait_until("the server is back", async || {
        let Ok(mut it) = Upstream::connect(&fixture.postgres.database()).await else {
            return false;
        };
        it.query_text("SELECT pg_current_xact_id()").await.is_ok()
    })
    .await;
    assert_eq!(fixture.core.settle(&xid).await.unwrap(), "aborted");
    assert_eq!((fixture.log().committed, fixture.log().memory.unsettled.len()), (0, 0));
}

//! Replicas that lie, and processes that are killed: accounts add up all the same.

use super::*;
use std::{
    collections::BTreeSet,
    env,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    time::Instant,
};

/// Accounts, and what each has at the beginning.
const ACCOUNTS: usize = 10;
const START: usize = 1000;

/// What the replica with the highest number does, instead of what it should.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Behaviour {
    Correct,
    ChangesTheAmount,
    Repeats,
    HoldsOpen,
    Floods,
}

/// One session as a program runs it at one replica: it moves money, and writes down that it did.
async fn transfer(url: &str, session: &str, n: usize, behaviour: Behaviour) -> io::Result<()> {
    let mut upstream = Upstream::connect(&Database::parse(url).unwrap()).await?;
    upstream.text(&format!("SELECT set_config('quorate.session', '{session}', false)")).await?;
    let (from, to) = (n % ACCOUNTS, (n * 7 + 1) % ACCOUNTS);
    // Rows are taken in one order, so that no two sessions wait for each other.
    let mut moves = [(from, -1_i32), (to, 1)];
    moves.sort_unstable();
    let amount = if behaviour == Behaviour::ChangesTheAmount { 500 } else { 1 };
    let turns = if behaviour == Behaviour::Repeats { 2 } else { 1 };
    for _ in 0..turns {
        upstream.text("BEGIN").await?;
        for (account, sign) in moves {
            let change = sign * amount;
            let sql =
                format!("UPDATE accounts SET balance = balance + {change} WHERE id = {account}");
            upstream.text(&sql).await?;
            if behaviour == Behaviour::HoldsOpen {
                tokio::time::sleep(Duration::from_secs(4)).await;
            }
        }
        upstream.text(&format!("INSERT INTO transfers VALUES ('{session}')")).await?;
        upstream.text("COMMIT").await?;
    }
    if behaviour == Behaviour::Floods {
        for account in 0..30 {
            let sql = format!("UPDATE accounts SET balance = 0 WHERE id = {account}");
            upstream.put_plain(&sql)?;
        }
        upstream.send().await?;
        upstream.read_text().await?;
    }
    Ok(())
}

/// Runs a session at all replicas; tells whether f + 1 of them saw it committed.
async fn session(urls: Vec<String>, name: String, n: usize, behaviour: Behaviour) -> bool {
    let replicas = urls.into_iter().enumerate().map(|(id, url)| {
        let name = name.clone();
        let behaviour = if id == 2 { behaviour } else { Behaviour::Correct };
        tokio::spawn(async move { transfer(&url, &name, n, behaviour).await.is_ok() })
    });
    let mut good = 0;
    for replica in replicas.collect::<Vec<_>>() {
        good += usize::from(replica.await.unwrap());
    }
    good >= 2
}

async fn set_up(database: &Database) {
    let mut upstream = Upstream::connect(database).await.unwrap();
    for sql in [
        "CREATE TABLE IF NOT EXISTS accounts (id int PRIMARY KEY, name text, balance int)",
        "CREATE TABLE transfers (session text)",
        &format!("INSERT INTO accounts SELECT n, 'a', {START} FROM generate_series(0, 9) AS n"),
    ] {
        upstream.text(sql).await.unwrap();
    }
}

/// Checks the books: the sum is what it was, and each session stands there once at most, those that
/// were confirmed once exactly. Tells how many there are.
async fn check(database: &Database, confirmed: &BTreeSet<String>) -> usize {
    let mut upstream = Upstream::connect(database).await.unwrap();
    let sum = upstream.text("SELECT sum(balance) FROM accounts").await.unwrap().unwrap();
    assert_eq!(sum, (ACCOUNTS * START).to_string());
    let rows = "SELECT string_agg(session, ' ' ORDER BY session) FROM transfers";
    let rows = upstream.text(rows).await.unwrap().unwrap_or_default();
    let rows: Vec<&str> = rows.split_whitespace().collect();
    let once: BTreeSet<String> = rows.iter().map(|&it| it.to_owned()).collect();
    assert_eq!(once.len(), rows.len(), "a session was executed twice");
    assert!(confirmed.is_subset(&once), "a session that was confirmed is missing");
    rows.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_replica_that_lies_repeats_holds_and_floods_changes_nothing() {
    use Behaviour::{ChangesTheAmount, Floods, HoldsOpen, Repeats};
    let Some(stage) = Stage::with(|it| it.vote_timeout = Duration::from_secs(3)).await else {
        return;
    };
    set_up(&stage.postgres.database()).await;
    let mut confirmed = BTreeSet::new();
    for (round, behaviour) in [ChangesTheAmount, Repeats, HoldsOpen, Floods].into_iter().enumerate()
    {
        let sessions = (0..8).map(|n| {
            let name = format!("{behaviour:?}-{n}");
            let urls = stage.urls.clone();
            let done = session(urls, name.clone(), round * 8 + n, behaviour);
            tokio::spawn(async move { done.await.then_some(name) })
        });
        for done in sessions.collect::<Vec<_>>() {
            confirmed.extend(done.await.unwrap());
        }
    }
    // The two that do as they should are never held up.
    assert_eq!(confirmed.len(), 32);
    assert_eq!(check(&stage.postgres.database(), &confirmed).await, 32);
    assert!(stage.log().deviations > 0);
}

/// A gate in a process of its own, so that it can be killed.
struct Process(Child);

impl Process {
    fn start(database: &str, folder: &Path, listen: &str) -> Self {
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "gate::tests::faults::a_gate_in_a_process", "--ignored"])
            .env("GATE", format!("{database} {} {listen}", folder.display()))
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let until = Instant::now() + Duration::from_secs(20);
        while std::net::TcpStream::connect(listen).is_err() {
            assert!(Instant::now() < until, "the gate does not start");
            std::thread::sleep(Duration::from_millis(20));
        }
        Self(child)
    }

    /// SIGKILL.
    fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "started by the tests that kill it"]
async fn a_gate_in_a_process() {
    let Ok(told) = env::var("GATE") else { return };
    let told: Vec<&str> = told.split(' ').collect();
    let options = Options {
        listen: told[2].parse().unwrap(),
        upstream: Database::parse(told[0]).unwrap(),
        replicas: 3,
        folder: told[1].into(),
        connections_max: 20,
        vote_timeout: Duration::from_secs(3),
        idle_timeout: Duration::from_secs(5),
    };
    Gate::open(options).await.unwrap().run().await;
}

/// Has sessions go on while something is killed again and again.
async fn under_fire(postgres: Postgres, kills: usize, kill_database: bool) {
    let folder = tempfile::tempdir().unwrap();
    set_up(&postgres.database()).await;
    let listen = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (url, listen) = (postgres.url(), listen.to_string());
    let mut gate = Process::start(&url, folder.path(), &listen);
    let passwords = fs::read_to_string(folder.path().join(PASSWORDS)).unwrap();
    let urls = passwords.lines().enumerate();
    let urls: Vec<_> =
        urls.map(|(id, it)| format!("postgres://r{id}:{it}@{listen}/shop")).collect();
    let next = Arc::new(AtomicUsize::new(0));
    let is_over = Arc::new(AtomicUsize::new(0));
    let clients = (0..6).map(|_| {
        let (urls, next, is_over) = (urls.clone(), Arc::clone(&next), Arc::clone(&is_over));
        tokio::spawn(async move {
            let mut confirmed = BTreeSet::new();
            while is_over.load(Ordering::Relaxed) == 0 {
                let n = next.fetch_add(1, Ordering::Relaxed);
                let name = format!("kill-{n}");
                if session(urls.clone(), name.clone(), n, Behaviour::Correct).await {
                    confirmed.insert(name);
                }
            }
            confirmed
        })
    });
    let clients: Vec<_> = clients.collect();
    let mut postgres = postgres;
    for round in 0..kills {
        tokio::time::sleep(Duration::from_millis(700 + 130 * round as u64)).await;
        if kill_database {
            postgres = tokio::task::spawn_blocking(move || {
                postgres.crash();
                postgres
            })
            .await
            .unwrap();
        } else {
            gate.kill();
            gate = Process::start(&url, folder.path(), &listen);
        }
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    is_over.store(1, Ordering::Relaxed);
    let mut confirmed = BTreeSet::new();
    for client in clients {
        confirmed.extend(client.await.unwrap());
    }
    assert!(confirmed.len() > 10, "only {} sessions were confirmed", confirmed.len());
    gate.kill();
    let rows = check(&postgres.database(), &confirmed).await;
    // What the log calls open is settled by the next start.
    gate = Process::start(&url, folder.path(), &listen);
    tokio::time::sleep(Duration::from_millis(500)).await;
    let log = Summary::read(&folder.path().join(AUDIT_LOG)).unwrap();
    assert_eq!((log.unsettled.len(), log.committed), (0, rows as u64));
    drop(gate);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gate_that_is_killed_again_and_again_loses_and_repeats_nothing() {
    let Some(postgres) = tokio::task::spawn_blocking(Postgres::start).await.unwrap() else {
        return;
    };
    under_fire(postgres, 6, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_is_killed_loses_and_repeats_nothing() {
    let Some(postgres) = tokio::task::spawn_blocking(Postgres::start).await.unwrap() else {
        return;
    };
    under_fire(postgres, 2, true).await;
}

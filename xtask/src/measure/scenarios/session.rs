//! Measures the shop in `examples/session`: unmodified, with HMACs but without votes, and behind
//! the session tier. Then measures what the gate adds to one read and to one write.
//!
//! The three configurations run at the same time and take short turns under load, so that other
//! activity on the machine affects them equally.

use super::{Scenario, rounds};
use crate::{
    measure::{
        options::{Flag, Kind},
        runner::{Report, Runner},
        system::System,
        table::{Column, Table},
    },
    path_error, require_program, stdout_of,
};
use std::{fs, net::TcpStream, path::Path, process::Command, thread, time::Duration};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "session",
    about: "the overhead of the session tier. It needs PostgreSQL 13 or newer, and Python with\n\
            flask, gunicorn and psycopg[binary,pool]",
    flags: &[
        Flag::new("clients", Kind::Numbers, "1,10,50", "the number of clients, for each row"),
        Flag::new("sessions", Kind::AtLeast(1), "1000", "the sessions per row, over all rounds"),
        Flag::new(
            "seconds",
            Kind::AtLeast(1),
            "",
            "the rough length of a turn, instead of --sessions",
        ),
        Flag::new("waits", Kind::Text, "0,11", "the ms that the shop waits in each request"),
        Flag::new("python", Kind::Text, "python3", "the Python interpreter"),
        rounds("10"),
    ],
    run,
};

const EXAMPLE: &str = "examples/session";

/// The offset of each listener from `--port`. Sidecars and their instances take three ports each.
const SESSION_TIER: u16 = 0;
const SIDECARS: u16 = 10;
const INSTANCES: u16 = 20;
const UNMODIFIED: u16 = 30;
const HMAC_ONLY: u16 = 31;
const GATE: u16 = 32;
const POSTGRES: u16 = 40;

const CONFIGURATIONS: [(&str, u16); 3] =
    [("unmodified", UNMODIFIED), ("HMACs, no votes", HMAC_ONLY), ("session tier", SESSION_TIER)];

/// The arguments with which Python serves the shop, up to the address.
const GUNICORN: [&str; 7] = ["-m", "gunicorn", "--log-level", "error", "--threads", "16", "-b"];

/// Starts a private PostgreSQL at port `$1`, creates the databases, and runs until it is stopped.
const POSTGRES_SCRIPT: &str = r#"
PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | tail -1)
source examples/session/postgres.sh
start_postgres "$1" -c max_connections=300
for database in shop shop0 shop1 shop2; do
    createdb -h 127.0.0.1 -p "$1" -U shop "$database"
    psql -q -h 127.0.0.1 -p "$1" -U shop "$database" -f examples/session/schema.sql
done
echo databases created
wait
"#;

fn run(runner: &mut Runner) -> Result<Report, String> {
    let shoppers = runner.example("quorate-session", "shoppers")?;
    let python = require_program(runner.options.text("python").unwrap_or_default())?;
    let mut postgres = System::new(&runner.dir.join("postgres"))?;
    let port = (runner.port + POSTGRES).to_string();
    let log = postgres
        .spawn("postgres", Command::new("bash").args(["-ec", POSTGRES_SCRIPT, "-", &port]))?;
    let is_ready = || fs::read_to_string(&log).is_ok_and(|log| log.contains("databases created"));
    postgres.wait_until_ready(|| is_ready().then_some(()))?;
    let columns = [
        Column::Median("ms per session", 1),
        Column::Median("sessions per minute", 0),
        Column::Ratio("time / time in the row above"),
        Column::Ratio("rate / rate in the row above"),
    ];
    let mut tables = vec![Table::new(&["configuration", "waits ms", "clients"], &columns)];
    for wait in runner.options.list("waits") {
        let wait_ms = wait.parse().map_err(|_| "--waits needs numbers")?;
        let mut shops = Shops {
            runner,
            python: &python,
            wait_ms,
            system: System::new(&runner.dir.join("shops"))?,
        };
        shops.start_without_votes()?;
        shops.start_session_tier()?;
        measure_sessions(runner, &shoppers, wait_ms, &mut tables[0])?;
        if tables.len() == 1 {
            tables.push(shops.measure_statements()?);
        }
    }
    Ok(Report::new(tables))
}

fn measure_sessions(
    runner: &Runner,
    shoppers: &Path,
    wait_ms: u16,
    table: &mut Table,
) -> Result<(), String> {
    // Returns the median time of a session in ms, and the sessions per minute.
    let shop = |offset: u16, clients: u64, sessions: u64| {
        let url = format!("http://127.0.0.1:{}", runner.port + offset);
        let arguments = [url, clients.to_string(), sessions.to_string()];
        let line = stdout_of(Command::new(shoppers).args(arguments))?;
        // Lagging instances finish their requests, which would otherwise slow the next turn down.
        thread::sleep(Duration::from_millis(300));
        parse_row::<2>(&line).map(|(_, values)| values)
    };
    let mut warm_up_rates = Vec::new();
    for (_, offset) in CONFIGURATIONS {
        warm_up_rates.push(shop(offset, 4, 40)?[1] / 60.0);
    }
    let options = &runner.options;
    let sessions_per_turn = |rate: f64| match options.number("seconds") {
        0 => options.number("sessions") / options.number("rounds"),
        seconds => (rate * seconds as f64) as u64,
    };
    for _ in runner.rounds() {
        for clients in options.numbers("clients") {
            let mut previous = (f64::NAN, f64::NAN);
            for ((name, offset), rate) in CONFIGURATIONS.iter().zip(&warm_up_rates) {
                let [ms, per_minute] =
                    shop(*offset, clients, sessions_per_turn(*rate).max(clients))?;
                table.add(
                    &[name, &wait_ms, &clients],
                    &[ms, per_minute, ms / previous.0, per_minute / previous.1],
                );
                previous = (ms, per_minute);
            }
        }
    }
    Ok(())
}

/// Parses a label and `N` numbers, which are separated by tabs.
fn parse_row<const N: usize>(line: &str) -> Result<(&str, [f64; N]), String> {
    let row = line.split_once('\t').and_then(|(label, rest)| {
        let values: Vec<f64> = rest.split('\t').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        Some((label, values.try_into().ok()?))
    });
    row.ok_or(format!("expected a label and {N} numbers, got `{line}`"))
}

/// The processes of all configurations.
struct Shops<'a> {
    runner: &'a Runner,
    python: &'a Path,
    /// How long the shop waits in each request.
    wait_ms: u16,
    system: System,
}

impl Shops<'_> {
    fn address(&self, offset: u16) -> String {
        format!("127.0.0.1:{}", self.runner.port + offset)
    }

    fn application(&self) -> String {
        format!("waiting:app({})", self.wait_ms)
    }

    fn database_url(&self, name: &str) -> String {
        format!("postgres://shop@{}/{name}", self.address(POSTGRES))
    }

    fn quorate(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.runner.quorate);
        command.args(arguments).env("QUORATE_LOG", "off");
        command
    }

    /// Starts a process in the example's directory, and waits until it listens at `offset`.
    fn start(&mut self, offset: u16, command: &mut Command) -> Result<(), String> {
        let address = self.address(offset);
        command.current_dir(EXAMPLE).env("PYTHONDONTWRITEBYTECODE", "1");
        self.system.spawn(&address, command)?;
        self.system.wait_until_ready(|| TcpStream::connect(&address).map(drop).ok())
    }

    fn start_instance(&mut self, offset: u16, database: &str) -> Result<(), String> {
        let mut command = Command::new(self.python);
        command.args(GUNICORN).arg(self.address(offset)).arg(self.application());
        self.start(offset, command.env("DATABASE_URL", self.database_url(database)))
    }

    /// Starts the unmodified shop, and three instances with their own databases behind sidecars.
    fn start_without_votes(&mut self) -> Result<(), String> {
        self.start_instance(UNMODIFIED, "shop")?;
        let keys = self.system.dir.join("keys");
        stdout_of(self.quorate(&["session", "--make-keys"]).arg(&keys))?;
        let listen = self.address(HMAC_ONLY);
        let mut client_side = self.quorate(&["session", "--without-votes", "--listen", &listen]);
        for id in 0..3 {
            self.start_instance(INSTANCES + id, &format!("shop{id}"))?;
            let instance = format!("http://{}", self.address(INSTANCES + id));
            let listen = self.address(SIDECARS + id);
            let mut sidecar = self.quorate(&["session", "--door", &instance, "--listen", &listen]);
            self.start(SIDECARS + id, sidecar.arg("--key").arg(keys.join(format!("r{id}"))))?;
            client_side.args(["--replica", &format!("http://{listen}")]);
        }
        self.start(HMAC_ONLY, client_side.arg("--keys").arg(keys.join("client.keys")))
    }

    /// Starts the session tier. Quorate starts the instances, so that they label their statements.
    fn start_session_tier(&mut self) -> Result<(), String> {
        let program = format!(
            "'{}' {} 127.0.0.1:{{port}} '{}'",
            self.python.display(),
            GUNICORN.join(" "),
            self.application()
        );
        let (database, port) = (self.database_url("shop"), self.runner.port + SESSION_TIER);
        let mut command = self.quorate(&["dev", "--session", "--sealed", "--run", &program]);
        command.args(["--database", &database, "--port", &port.to_string()]);
        self.start(SESSION_TIER, command.arg("--dir").arg(self.system.dir.join("dev")))
    }

    /// Starts another gate, and times `--sessions` statements with it and without it.
    fn measure_statements(&mut self) -> Result<Table, String> {
        let (database, listen) = (self.database_url("shop"), self.address(GATE));
        let dir = self.system.dir.join("gate");
        let mut gate = self.quorate(&["gate", "--upstream", &database, "--listen", &listen]);
        self.start(GATE, gate.arg("--dir").arg(&dir))?;
        let passwords = fs::read_to_string(dir.join("passwords")).map_err(path_error(&dir))?;
        let url = |(id, password)| format!("postgres://r{id}:{password}@{listen}/shop");
        let mut command = Command::new(self.python);
        command.arg(Path::new(EXAMPLE).join("statements.py"));
        command.args([self.runner.options.number("sessions").to_string(), database]);
        let output = stdout_of(command.args(passwords.lines().enumerate().map(url)))?;
        let columns =
            ["direct ms", "through the gate ms", "added ms"].map(|it| Column::Median(it, 2));
        let mut table = Table::new(&["statement"], &columns);
        for line in output.lines().skip(1) {
            let (statement, values) = parse_row::<3>(line)?;
            table.add(&[&statement], &values);
        }
        Ok(table)
    }
}

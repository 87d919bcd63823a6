//! A PostgreSQL server for tests, in a temporary folder.

use super::{Database, TIMEOUT};
use quorate_testing::skip;
use std::{
    env, fs, io,
    os::unix::{fs::chown, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// If `QUORATE_POSTGRES` has this value, tests fail when no server is installed.
const REQUIRED: &str = "required";

/// A running server, which stops when this value is dropped.
pub(crate) struct Postgres {
    folder: TempDir,
    port: u16,
    _reserved: ReservedPort,
    owner: Option<(u32, u32)>,
    server: Child,
}

impl Postgres {
    /// Starts a server with a database `shop`. Returns `None` if PostgreSQL is not installed.
    pub(crate) fn start() -> Option<Self> {
        let missing = ["initdb", "postgres"].into_iter().find(|name| find_program(name).is_none());
        if let Some(name) = missing {
            assert!(env::var("QUORATE_POSTGRES").as_deref() != Ok(REQUIRED), "{name} is required");
            skip(format!("there is no PostgreSQL server ({name}) on this machine"));
            return None;
        }
        let folder = tempfile::Builder::new().prefix("quorate-pg").tempdir().unwrap();
        // The server refuses to run as root.
        let owner = is_owned_by_root(folder.path()).then(other_user).flatten();
        if let Some((user, group)) = owner {
            chown(folder.path(), Some(user), Some(group)).unwrap();
        }
        create_data(folder.path(), owner);
        let reserved = ReservedPort::reserve();
        let port = reserved.address().port();
        let server = serve(folder.path(), port, owner);
        let mut it = Self { folder, port, _reserved: reserved, owner, server };
        it.wait();
        let mut createdb = command("createdb", owner);
        let port = port.to_string();
        createdb.args(["-h", "127.0.0.1", "-U", "shop", "-p", &port, "shop"]);
        assert!(createdb.status().unwrap().success());
        Some(it)
    }

    pub(crate) fn url(&self) -> String {
        format!("postgres://shop@127.0.0.1:{}/shop", self.port)
    }

    pub(crate) fn database(&self) -> Database {
        Database::parse(&self.url()).unwrap()
    }

    /// Kills the server and all its processes, and starts it again.
    pub(crate) fn crash(&mut self) {
        self.server.kill().unwrap();
        self.server.wait().unwrap();
        self.wait();
    }

    fn wait(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        let port = self.port.to_string();
        while !command("pg_isready", None)
            .args(["-q", "-h", "127.0.0.1", "-p", &port])
            .status()
            .unwrap()
            .success()
        {
            let log = fs::read_to_string(self.folder.path().join("server.log")).unwrap();
            assert!(Instant::now() < deadline, "the server does not start: {log}");
            // After a crash, the server does not start until all its old processes have exited.
            if self.server.try_wait().unwrap().is_some() {
                self.server = serve(self.folder.path(), self.port, self.owner);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // On SIGQUIT the server stops its processes. SIGKILL would leave them behind for a moment.
        let id = self.server.id().to_string();
        let _ = Command::new("kill").args(["-QUIT", &id]).status();
        let _ = self.server.wait();
    }
}

fn serve(folder: &Path, port: u16, owner: Option<(u32, u32)>) -> Child {
    command("postgres", owner)
        .args(["-F", "-c", "listen_addresses=127.0.0.1", "-c", "max_connections=100", "-p"])
        .arg(port.to_string())
        .arg("-k")
        .arg(folder)
        .arg("-D")
        .arg(folder.join("data"))
        .stdout(Stdio::null())
        .stderr(fs::File::create(folder.join("server.log")).unwrap())
        .spawn()
        .unwrap()
}

/// Creates the folder `data`. `initdb` takes a second, so later tests unpack the first one's
/// result.
fn create_data(folder: &Path, owner: Option<(u32, u32)>) {
    static ARCHIVE: OnceLock<Vec<u8>> = OnceLock::new();
    let run = |command: &mut Command| {
        let output = command.current_dir(folder).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    let archive = ARCHIVE.get_or_init(|| {
        let options = ["-A", "trust", "-U", "shop", "-E", "UTF8", "--no-sync", "-D", "data"];
        run(command("initdb", owner).args(options));
        run(Command::new("tar").args(["-cf", "-", "data"]))
    });
    fs::write(folder.join("data.tar"), archive).unwrap();
    run(Command::new("tar").args(["-xpf", "data.tar"]));
    fs::remove_file(folder.join("data.tar")).unwrap();
}

fn command(name: &str, owner: Option<(u32, u32)>) -> Command {
    let mut command = Command::new(find_program(name).unwrap());
    command.env("LC_ALL", "C.UTF-8").current_dir("/");
    if let Some((user, group)) = owner {
        command.uid(user).gid(group);
    }
    command
}

/// Finds a PostgreSQL program. Debian installs servers outside of `PATH`.
fn find_program(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let debian = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian = debian.map(|version| version.path().join("bin"));
    let mut folders = env::split_paths(&path).chain(debian);
    folders.find_map(|folder| Some(folder.join(name)).filter(|path| path.is_file()))
}

/// A port that the system assigns to no other socket, even while its server is down.
pub(crate) struct ReservedPort(tokio::net::TcpSocket);

impl ReservedPort {
    pub(crate) fn reserve() -> Self {
        // A socket that does not listen shares its address with one that does.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(socket)
    }

    pub(crate) fn address(&self) -> std::net::SocketAddr {
        self.0.local_addr().unwrap()
    }
}

/// Whether a folder that this process created belongs to root.
fn is_owned_by_root(folder: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    folder.metadata().unwrap().uid() == 0
}

fn other_user() -> Option<(u32, u32)> {
    let users = io::read_to_string(fs::File::open("/etc/passwd").ok()?).ok()?;
    ["postgres", "nobody"].iter().find_map(|name| {
        let line = users.lines().find(|line| line.split(':').next() == Some(name))?;
        let mut numbers = line.split(':').skip(2).map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    })
}

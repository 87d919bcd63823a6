//! The session tier as it runs on several hosts: PostgreSQL, a gate, three sidecars and a client
//! side, each in its own process.

use super::{
    layout::{add, write_program},
    modes::Kind,
    process::Process,
    site::Site,
};
use crate::spawned::command_in;
use serde_json::Value;
use std::{
    env, fs,
    os::unix::{
        fs::{PermissionsExt as _, chown},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::Command,
};

const TABLE: &str = "CREATE TABLE kv (key text PRIMARY KEY, value text NOT NULL)";

/// Returns the directory of PostgreSQL's programs, from `PATH` or Debian's location.
pub(super) fn postgres() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let path = env::var_os("PATH").unwrap_or_default();
    let mut folders = env::split_paths(&path).chain(versions.map(|it| it.path().join("bin")));
    folders.find(|folder| ["initdb", "postgres", "psql"].iter().all(|it| folder.join(it).exists()))
}

/// Starts the database and the gate, and adds the processes that need the gate's URLs.
pub(super) fn create(site: &mut Site) {
    let port = site.options.port;
    let address = |offset: u16| format!("127.0.0.1:{}", port + offset);
    start_database(site, port + 5);
    let upstream = format!("postgres://shop@{}/postgres", address(5));
    let gate = ["--output", "json", "gate", "--listen", &address(4), "--upstream", &upstream];
    add(site, Process::new("gate", Kind::Gate, port + 4, &gate).with_data("gate"));
    let gate = site.all(Kind::Gate)[0];
    site.start_one(gate);
    let mut urls = Value::Null;
    site.wait("the gate", |site| {
        let log = site.log(gate);
        let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        urls = events.map(|it| it["replicas"].clone()).find(Value::is_array).unwrap_or_default();
        urls.is_array()
    });

    site.quorate(&["session", "--make-keys", "keys"]);
    let (line, listen) = (write_program(site), address(3));
    let mut client_side = vec!["session", "--listen", &listen, "--keys", "keys/client.keys"];
    let sidecars = [0, 1, 2].map(|instance| format!("http://{}", address(instance)));
    for (instance, sidecar) in (0..).zip(&sidecars) {
        let (key, url) =
            (format!("keys/r{instance}"), urls[usize::from(instance)].as_str().unwrap());
        let program = ["session", "--run", &line, "--files", "app", "--database", url];
        let listen = address(instance);
        let arguments = [&program[..], &["--key", &key, "--listen", &listen]].concat();
        add(
            site,
            Process::new(&format!("r{instance}"), Kind::Sidecar, port + instance, &arguments),
        );
        client_side.extend(["--replica", sidecar]);
    }
    client_side.extend(["--save", "saved", "--max-time", "120"]);
    add(site, Process::new("client-side", Kind::ClientSide, port + 3, &client_side));
}

fn start_database(site: &mut Site, port: u16) {
    let (programs, folder) = (postgres().expect("PostgreSQL"), site.path(""));
    // PostgreSQL refuses to run as root.
    let user = rustix::process::geteuid().is_root().then(|| (id("-u"), id("-g")));
    fs::create_dir(site.path("postgres")).unwrap();
    let mut initdb = command_in(&programs.join("initdb"), &folder);
    if let Some((user, group)) = user {
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o711)).unwrap();
        chown(site.path("postgres"), Some(user), Some(group)).unwrap();
        initdb.uid(user).gid(group);
    }
    let initialised =
        initdb.args(["-A", "trust", "-U", "shop", "-E", "UTF8", "--no-sync", "postgres"]);
    let initialised = initialised.output().unwrap();
    assert!(initialised.status.success(), "{initialised:?}");

    let number = port.to_string();
    // Without fsync it still survives `kill -9`. File-backed shared memory is removed with the
    // directory.
    let settings = ["-c", "listen_addresses=127.0.0.1", "-c", "dynamic_shared_memory_type=mmap"];
    let arguments = [&["-D", "postgres", "-p", &number, "-k", "", "-F"][..], &settings].concat();
    let mut database = Process::new("postgres", Kind::Database, port, &arguments);
    database.external = Some((programs.join("postgres"), user));
    add(site, database);
    site.start_all();
    site.wait("the table", |_| create_table(&programs, &number));
}

fn create_table(programs: &Path, port: &str) -> bool {
    let arguments = ["-h", "127.0.0.1", "-p", port, "-U", "shop", "-c", TABLE, "postgres"];
    Command::new(programs.join("psql")).args(arguments).output().unwrap().status.success()
}

/// Returns the uid or gid of the user `postgres`, or of `nobody` if there is no such user.
fn id(which: &str) -> u32 {
    let output = Command::new("id").args([which, "postgres"]).output().unwrap().stdout;
    String::from_utf8_lossy(&output).trim().parse().unwrap_or(65_534)
}

//! Starts the counter's process as a separate user.
//!
//! | `counter_user` | the replica is root | otherwise |
//! |---|---|---|
//! | names a user | as that user | as that user, through `sudo` |
//! | is absent | as [`UNASSIGNED`], where the system allows it | as the replica's user |
//!
//! The replica opens every file for the counter, so that user needs no access to the data folder.

use super::{COMMAND, LOCK, SOCKET, TIMEOUT, socket_in};
use rustix::{
    net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType},
    process::geteuid,
};
use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::OwnedFd,
        unix::{fs::PermissionsExt as _, process::CommandExt as _},
    },
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// An id above those that `useradd` gives out, and below the dynamic ones of systemd.
const UNASSIGNED: u32 = 61_000;

/// The only files of the replica's folder that a counter gets.
pub(super) struct Handles {
    /// A bound socket. The counter calls `listen` itself, so that the kernel reports its user.
    pub(super) socket: OwnedFd,
    pub(super) lock: File,
}

impl Handles {
    /// Replaces both files, which stops an old counter that can no longer be reached.
    pub(super) fn new(data: &Path, folder: &File) -> io::Result<Self> {
        for name in [SOCKET, LOCK] {
            // If a file cannot be removed, creating it fails and reports the cause.
            let _ = fs::remove_file(data.join(name));
        }
        let (family, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
        let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
        rustix::net::bind(&socket, &SocketAddrUnix::new(socket_in(folder))?)?;
        fs::set_permissions(data.join(SOCKET), Permissions::from_mode(0o600))?;
        Ok(Self { socket, lock: File::create_new(data.join(LOCK))? })
    }
}

/// Starts the process, detached from this one's terminal and environment.
pub(super) fn spawn(handles: &Handles, origin: &str, user: Option<&str>) -> Result<Child, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let run = |command: &mut Command| {
        command.args([COMMAND, "--origin", origin]).env_clear().current_dir("/");
        command.stdin(handles.socket.try_clone()?).stdout(handles.lock.try_clone()?);
        command.stderr(Stdio::piped()).process_group(0).spawn()
    };
    // This path works even if the other user may not enter the program's folder.
    let run_as = |(uid, gid)| run(Command::new("/proc/self/exe").arg0(&program).uid(uid).gid(gid));
    let Some(user) = user else {
        let may_switch = geteuid().is_root() && ids_of(&UNASSIGNED.to_string()).is_none();
        let switched = may_switch.then(|| run_as((UNASSIGNED, UNASSIGNED))).filter(Result::is_ok);
        let child = switched.unwrap_or_else(|| run(&mut Command::new(&program)));
        return child.map_err(|error| format!("{}: {error}", program.display()));
    };
    let ids = ids_of(user).ok_or_else(|| format!("counter_user: there is no user {user:?}"))?;
    if geteuid().is_root() || geteuid().as_raw() == ids.0 {
        return run_as(ids).map_err(|error| format!("as the user {user:?}: {error}"));
    }
    run(Command::new("sudo").args(["-n", "-u", user, "--"]).arg(&program))
        .map_err(|error| format!("counter_user needs sudo: {error}"))
}

/// Connects as soon as the process listens, or returns the reason why it exited.
pub(super) fn wait_for<T>(
    mut child: Child,
    connect: impl Fn() -> io::Result<T>,
) -> Result<T, String> {
    let started = Instant::now();
    let connected = loop {
        if let Ok(Some(status)) = child.try_wait() {
            let output = child.stderr.take().and_then(|it| io::read_to_string(it).ok());
            return Err(format!("it ended with {status}: {}", output.unwrap_or_default().trim()));
        }
        match connect() {
            Err(_) if started.elapsed() < TIMEOUT => thread::sleep(Duration::from_millis(5)),
            connected => break connected,
        }
    };
    // A process that nobody waits for stays as a zombie.
    let waiting = thread::Builder::new().name("counter".into()).spawn(move || child.wait());
    waiting.and(connected).map_err(|error| error.to_string())
}

/// Looks up a user's uid and gid, wherever this system keeps its accounts.
pub(super) fn ids_of(user: &str) -> Option<(u32, u32)> {
    let id = |flag| {
        let output = Command::new("id").args([flag, "--", user]).output().ok()?;
        String::from_utf8(output.stdout).ok()?.trim().parse().ok()
    };
    Some((id("-u")?, id("-g")?))
}

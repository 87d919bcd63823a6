//! Carries what the tracer notices about a program to its operator.
//!
//! The tracer prints each notice as a marked line into the program's output. A program can print
//! such lines too, so they cause only warnings and suggestions.

pub(crate) mod network;

pub(crate) use network::MissingPorts;

use quorate_system::{
    locked,
    warning::{Audience, ProgramWarning},
};
use std::{
    collections::BTreeSet,
    fmt,
    fs::{self, File},
    io::{self, Write as _},
    mem::discriminant,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

const MARK: &str = "quorate notices: ";

/// How many notices of one kind are kept.
const NOTICES_MAX: usize = 16;

/// What commands say about a program that runs without the tracer.
pub const CALLS_UNDETECTED: &str = "outside calls are not detected without the mechanism `trace`; \
    every instance repeats them, unless it has a network of its own";

const GO_UNEDITED: &str = "the mechanism `go` cannot edit one of the program's executables, so its \
    expiry checks and maps may differ; build it with Go 1.22 to 1.27, without -pgo or -gcflags";

const SERVER_CRASHED: &str = "was a server, and has crashed, but the program went on; the next \
    checkpoint lacks whatever that server had not saved";

const KILLED_AT_STOP: &str = "got SIGKILL from the program during a stop, so it may not have \
    saved; give it more time there";

const NEVER_IDLE: &str = "the program was still busy at the end of its start time, or three call \
    timeouts after a response, so requests did not wait for it, and instances may differ; split \
    that job, stop the thread that spins, or raise `--start-time` or `copy.call_timeout_ms`";

const LONG_POLL: &str = "a request timed out while the program waited for a timer or for another \
    request, and the instance had to be restored; block long polls and event streams at the front \
    end, or raise `copy.call_timeout_ms`";

const ENDED_BY_TIMER: &str = "the program has ended in one of its timers, which is due again after \
    each restore; with a Compose file or images, a quorum deploys the same with `--edition 6`, \
    which keeps the data; otherwise deploy a version without that fault, and name this one in \
    `copy.keep_killed`";

const MANY_FOLDERS: &str = "the program has more than 8,192 folders, so files that it writes in \
    the others never age; run it from an image under edition 6, or merge its folders";

const MEMORY: &str = "program-memory";
const LITTLE_MEMORY: &str = "this machine has less memory than twice the sum of the services' \
    limits, and a rehearsal runs a second instance; add memory, or lower `mem_limit`";
const MUCH_MEMORY: &str = "uses more memory than its `mem_limit`, and no single request is to \
    blame; restart it with `quorate deploy --again`, or raise that limit";

const COOKIE_DROPPED: &str = "never comes back to the program, because a server could read another \
    cookie in it; let the program percent-encode its value";

/// The code of each warning about a call to another service.
pub const OUTSIDE_CALL: &str = "program-outside-call";
const STOPS_SLOWLY: &str = "program-stops-slowly";
const ABANDONED: &str = "did not end at a stop; it had no file of the state open, so it was killed \
    after 3 s, for which clients waited";
const STOP_NOT_PASSED_ON: &str = "the program does not pass its stop signal on, so clients wait \
    for half of `save_timeout_ms` at each checkpoint; start the server with `exec`, or forward the \
    signal";

/// Something that the tracer or the replica has noticed.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Notice {
    /// The program tried a TCP connection to anything but its own ports and its gate.
    OutsideCall(SocketAddr),
    /// Its own network has refused a call to this address.
    RefusedCall(SocketAddr),
    /// It has looked up this name, which its own network lacks.
    OutsideName(String),
    /// An image has called a port of its loopback on which it has never listened. Another image
    /// may have that port.
    LoopbackCall(u16, Option<String>),
    /// The image listens there after all, which withdraws that notice.
    LoopbackOpened(u16),
    /// A start has gone on without some ports of a further image.
    PortsClosed(MissingPorts),
    /// The program listens on this further fixed port.
    OwnPort(u16),
    /// The program started a Go executable that the mechanism `go` cannot edit.
    GoUnedited,
    /// Other machines can reach this further port of the program, or else the one for requests.
    Reachable(Option<u16>),
    /// Requests make an image write to this folder, which is in no volume.
    WritesOutside(String),
    /// The program has gone on after the crash of this server.
    ServerCrashed(String),
    /// During a stop, the program has killed this process, which could hold data.
    KilledAtStop(String),
    /// This process held no data, did not end at a stop, and was killed.
    Abandoned(String),
    /// Half of a stop's time has passed before all processes got a signal.
    StopNotPassedOn,
    /// A sealed program has tried a name server, or one of the machine's sockets.
    SealedOut,
    /// The mechanism `settle` has given up a wait.
    NeverIdle,
    /// Under the mechanism `timers`, a call has timed out while the program rested.
    LongPoll,
    /// It has tried TLS with the address of `--mail`.
    MailTls,
    /// The program has ended while only its timers ran.
    EndedByTimer,
    /// Under `users`, it has set a cookie with this name that does not come back.
    CookieDropped(String),
    /// This service uses more memory than its limit.
    MuchMemory(String),
    /// The machine has less than twice the sum of those limits.
    LittleMemory,
    /// The program has more folders than the replica watches.
    ManyFolders,
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutsideCall(address) => write!(f, "{MARK}outside-call {address}"),
            Self::RefusedCall(address) => write!(f, "{MARK}refused-call {address}"),
            Self::OutsideName(name) => write!(f, "{MARK}unknown-name {}", serde_json::json!(name)),
            Self::LoopbackCall(port, owner) => {
                write!(f, "{MARK}localhost-call {}", serde_json::json!([port, owner]))
            }
            Self::LoopbackOpened(port) => write!(f, "{MARK}localhost-opened {port}"),
            Self::PortsClosed(missing) => write!(f, "{MARK}closed {}", serde_json::json!(missing)),
            Self::OwnPort(port) => write!(f, "{MARK}own-port {port}"),
            Self::MuchMemory(name) => write!(f, "{MARK}memory {}", serde_json::json!(name)),
            Self::LittleMemory => write!(f, "{MARK}little memory"),
            Self::ManyFolders => write!(f, "{MARK}many folders"),
            Self::GoUnedited => write!(f, "{MARK}unedited go"),
            Self::Reachable(Some(port)) => write!(f, "{MARK}reachable {port}"),
            Self::Reachable(None) => write!(f, "{MARK}reachable main"),
            Self::WritesOutside(folder) => write!(f, "{MARK}writes {}", serde_json::json!(folder)),
            Self::ServerCrashed(name) => write!(f, "{MARK}crashed {}", serde_json::json!(name)),
            Self::KilledAtStop(name) => write!(f, "{MARK}killed {}", serde_json::json!(name)),
            Self::Abandoned(name) => write!(f, "{MARK}abandoned {}", serde_json::json!(name)),
            Self::StopNotPassedOn => write!(f, "{MARK}stop unpassed"),
            Self::SealedOut => write!(f, "{MARK}sealed out"),
            Self::NeverIdle => write!(f, "{MARK}never idle"),
            Self::MailTls => write!(f, "{MARK}mail tls"),
            Self::LongPoll => write!(f, "{MARK}long poll"),
            Self::EndedByTimer => write!(f, "{MARK}timer ended"),
            Self::CookieDropped(name) => write!(f, "{MARK}cookie {}", serde_json::json!(name)),
        }
    }
}

impl Notice {
    /// Reads a line of the guard's output, if that holds one.
    pub fn parse(line: &[u8]) -> Option<Self> {
        match str::from_utf8(line.strip_prefix(MARK.as_bytes())?).ok()?.split_once(' ')? {
            ("outside-call", address) => address.parse().ok().map(Self::OutsideCall),
            ("refused-call", address) => address.parse().ok().map(Self::RefusedCall),
            ("unknown-name", name) => serde_json::from_str(name).ok().map(Self::OutsideName),
            ("localhost-call", call) => {
                serde_json::from_str(call).ok().map(|(port, owner)| Self::LoopbackCall(port, owner))
            }
            ("localhost-opened", port) => port.parse().ok().map(Self::LoopbackOpened),
            ("closed", missing) => serde_json::from_str(missing).ok().map(Self::PortsClosed),
            ("own-port", port) => port.parse().ok().map(Self::OwnPort),
            ("unedited", "go") => Some(Self::GoUnedited),
            ("reachable", port) => Some(Self::Reachable(port.parse().ok())),
            ("writes", folder) => serde_json::from_str(folder).ok().map(Self::WritesOutside),
            ("crashed", name) => serde_json::from_str(name).ok().map(Self::ServerCrashed),
            ("killed", name) => serde_json::from_str(name).ok().map(Self::KilledAtStop),
            ("abandoned", name) => serde_json::from_str(name).ok().map(Self::Abandoned),
            ("memory", name) => serde_json::from_str(name).ok().map(Self::MuchMemory),
            ("little", "memory") => Some(Self::LittleMemory),
            ("many", "folders") => Some(Self::ManyFolders),
            ("stop", "unpassed") => Some(Self::StopNotPassedOn),
            ("sealed", "out") => Some(Self::SealedOut),
            ("never", "idle") => Some(Self::NeverIdle),
            ("mail", "tls") => Some(Self::MailTls),
            ("long", "poll") => Some(Self::LongPoll),
            ("timer", "ended") => Some(Self::EndedByTimer),
            ("cookie", name) => serde_json::from_str(name).ok().map(Self::CookieDropped),
            _ => None,
        }
    }

    /// Returns the warning that an audience gets, if any.
    #[must_use]
    pub fn warning(&self, audience: Audience) -> Option<ProgramWarning> {
        // A program can give its processes any name, also a user's.
        let process = |name: &str| match audience {
            Audience::Operators => format!("the process {name:?}"),
            _ => "a process that the log names".to_owned(),
        };
        let (code, reason) = match *self {
            Self::OutsideCall(address) => {
                let named = if audience == Audience::Public { None } else { Some(address) };
                (OUTSIDE_CALL, network::outside_call(named))
            }
            Self::RefusedCall(address) => {
                let named = (audience != Audience::Public).then(|| address.to_string());
                let advice = named.as_ref().and_then(|target| network::mail_advice(target));
                (OUTSIDE_CALL, advice.unwrap_or_else(|| network::refused_call(named)))
            }
            Self::OutsideName(ref name) => {
                // A name may be a user's.
                let named = (audience == Audience::Operators).then(|| format!("{name:?}"));
                (OUTSIDE_CALL, network::refused_call(named))
            }
            Self::LoopbackCall(..) if audience != Audience::Operators => {
                (OUTSIDE_CALL, network::refused_call(None))
            }
            Self::LoopbackCall(port, ref owner) => {
                (OUTSIDE_CALL, network::loopback_call(port, owner.as_deref()))
            }
            Self::PortsClosed(_) if audience == Audience::Public => return None,
            Self::PortsClosed(ref missing) => {
                ("program-port-closed", format!("each start waits 45 s, because {missing}"))
            }
            // Whoever reads a gateway could use this.
            Self::Reachable(_) if audience != Audience::Operators => return None,
            Self::Reachable(port) => ("program-reachable", network::reachable(port)),
            Self::GoUnedited => ("program-go-unedited", GO_UNEDITED.to_owned()),
            Self::WritesOutside(ref folder) => {
                // A folder's name may be a user's.
                let named = if audience == Audience::Operators { Some(&**folder) } else { None };
                ("program-writes-outside-volumes", writes_outside(named))
            }
            Self::ServerCrashed(ref name) => {
                ("program-server-crashed", format!("{} {SERVER_CRASHED}", process(name)))
            }
            Self::KilledAtStop(ref name) => {
                ("program-kills-at-stop", format!("{} {KILLED_AT_STOP}", process(name)))
            }
            Self::Abandoned(ref name) => (STOPS_SLOWLY, format!("{} {ABANDONED}", process(name))),
            Self::StopNotPassedOn => (STOPS_SLOWLY, STOP_NOT_PASSED_ON.to_owned()),
            Self::NeverIdle => ("program-never-idle", NEVER_IDLE.to_owned()),
            Self::MailTls => ("mail-tls", network::MAIL_TLS.to_owned()),
            Self::LongPoll => ("program-long-poll", LONG_POLL.to_owned()),
            Self::EndedByTimer => ("program-ended-by-timer", ENDED_BY_TIMER.to_owned()),
            // A cookie's name may be a user's.
            Self::CookieDropped(_) if audience != Audience::Operators => return None,
            Self::CookieDropped(ref name) => {
                ("user-cookie-dropped", format!("the cookie {name:?} {COOKIE_DROPPED}"))
            }
            Self::MuchMemory(ref name) => {
                let named = if audience == Audience::Operators {
                    format!("{name:?}")
                } else {
                    "a service".into()
                };
                (MEMORY, format!("{named} {MUCH_MEMORY}"))
            }
            Self::LittleMemory if audience == Audience::Public => return None,
            Self::LittleMemory => (MEMORY, LITTLE_MEMORY.to_owned()),
            Self::ManyFolders => ("program-many-folders", MANY_FOLDERS.to_owned()),
            Self::OwnPort(_) | Self::LoopbackOpened(_) | Self::SealedOut => return None,
        };
        Some(ProgramWarning { code: code.to_owned(), reason })
    }
}

fn writes_outside(folder: Option<&str>) -> String {
    let place = folder.map_or("a folder that the log names".to_owned(), |path| format!("{path:?}"));
    format!(
        "requests write to {place}, outside the image's volumes, and a checkpoint or a deployment \
         would discard that; if it is data, deploy the image with --volume, which keeps \
         these files from edition 5 on, except with layer 2"
    )
}

/// A bounded set of notices.
#[derive(Debug, Default)]
pub struct Notices(pub BTreeSet<Notice>);

impl Notices {
    /// Reads the notices that a [`NoticeBoard`] has recorded.
    pub fn read(path: &Path) -> Self {
        let text = fs::read(path).unwrap_or_default();
        let mut notices = Self::default();
        for notice in text.split(|it| *it == b'\n').filter_map(Notice::parse) {
            notices.add(&notice);
        }
        notices
    }

    /// Returns whether the notice is new, and there was room for it.
    fn add(&mut self, notice: &Notice) -> bool {
        match *notice {
            Notice::LoopbackCall(port, _) if self.0.contains(&Notice::LoopbackOpened(port)) => {
                return false;
            }
            Notice::LoopbackOpened(opened) => {
                let count = self.0.len();
                self.0.retain(|it| !matches!(it, Notice::LoopbackCall(port, _) if *port == opened));
                if self.0.len() == count {
                    return false;
                }
            }
            _ => {}
        }
        let of_kind = self.0.iter().filter(|it| discriminant(*it) == discriminant(notice));
        of_kind.count() < NOTICES_MAX && self.0.insert(notice.clone())
    }

    /// Prints a new notice into the program's output.
    pub(crate) fn print(&mut self, notice: Notice) {
        if self.add(&notice) {
            print_line(&notice.to_string());
        }
    }
}

/// Writes a line into the program's output, whose last line may be unfinished.
pub(crate) fn print_line(text: &str) {
    // The replica may be gone.
    let _ = rustix::io::write(io::stdout(), format!("\n{text}\n").as_bytes());
}

type Reporter = dyn Fn(ProgramWarning) + Send + Sync;

/// Collects the notices of all programs whose plans hold a clone of it.
#[derive(Clone, Default)]
pub struct NoticeBoard {
    seen: Arc<Mutex<Notices>>,
    /// Without it, warnings go to the log.
    reporter: Option<Arc<Reporter>>,
    /// The file that keeps the notices for status pages.
    record: Option<PathBuf>,
    /// Whether another instance's ports are in that file too, and must stay there.
    is_shared: bool,
}

impl NoticeBoard {
    /// Creates a board that passes each new warning to a function.
    pub fn reporting_to(reporter: impl Fn(ProgramWarning) + Send + Sync + 'static) -> Self {
        Self { reporter: Some(Arc::new(reporter)), ..Self::default() }
    }

    /// Returns a board that also keeps its notices in this file.
    pub fn recording_in(&self, path: PathBuf) -> Self {
        Self { record: Some(path), ..self.clone() }
    }

    /// Returns the board for a second instance of the same version.
    pub fn shared(&self) -> Self {
        Self { is_shared: true, ..self.clone() }
    }

    /// Returns the notices so far.
    #[must_use]
    pub fn all(&self) -> BTreeSet<Notice> {
        locked(&self.seen).0.clone()
    }

    /// Posts the ports that are reachable after a start. The status forgets those of earlier ones.
    pub fn set_reachable(&self, ports: BTreeSet<Notice>) {
        if let Some(path) = &self.record
            && !self.is_shared
        {
            let _writing = locked(&self.seen);
            let (closed, kept): (Vec<_>, Vec<_>) =
                Notices::read(path).0.into_iter().partition(|notice| {
                    matches!(notice, Notice::Reachable(_)) && !ports.contains(notice)
                });
            if !closed.is_empty() {
                let lines = String::from_iter(kept.iter().map(|notice| format!("{notice}\n")));
                // The file only feeds the status.
                let _ = fs::write(path, lines);
            }
        }
        ports.into_iter().for_each(|notice| self.post(notice));
    }

    /// Reports a notice, unless it was reported before.
    pub fn post(&self, notice: Notice) {
        let mut seen = locked(&self.seen);
        if let Some(path) = self.record.as_ref().filter(|it| Notices::read(it).add(&notice)) {
            // The file only feeds the status, so its errors must not stop the program.
            let file = File::options().create(true).append(true).open(path);
            let _ = file.and_then(|mut it| it.write_all(format!("{notice}\n").as_bytes()));
        }
        if !seen.add(&notice) {
            return;
        }
        let Some(warning) = notice.warning(Audience::Operators) else { return };
        match &self.reporter {
            Some(report) => report(warning),
            None => tracing::warn!(code = warning.code, "{}", warning.reason),
        }
    }
}

impl fmt::Debug for NoticeBoard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NoticeBoard").field("record", &self.record).finish_non_exhaustive()
    }
}

/// What has been noticed does not make a plan another one.
impl PartialEq for NoticeBoard {
    fn eq(&self, other: &Self) -> bool {
        self.record == other.record
    }
}

impl Eq for NoticeBoard {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_recorded_once_and_within_a_bound_for_each_kind() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let board = NoticeBoard::default().recording_in(file.path().to_owned());
        let call = Notice::OutsideCall("[::1]:5432".parse().unwrap());
        (0..100)
            .map(Notice::OwnPort)
            .chain([call.clone(), call.clone()])
            .for_each(|it| board.post(it));
        assert_eq!(fs::read_to_string(file.path()).unwrap().lines().count(), NOTICES_MAX + 1);
        assert_eq!(Notices::read(file.path()).0, board.all());
        assert!(call.warning(Audience::Operators).unwrap().reason.ends_with("--own-port 5432"));
        assert!(!call.warning(Audience::Public).unwrap().reason.contains("5432"));
    }

    #[test]
    fn a_call_to_the_loopback_is_reported_until_the_image_listens_there() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let board = NoticeBoard::default().recording_in(file.path().to_owned());
        let database = Notice::LoopbackCall(5432, Some("db".to_owned()));
        for _start in 0..2 {
            board.post(database.clone());
            board.post(Notice::LoopbackCall(9000, None));
            board.post(Notice::LoopbackOpened(9000));
        }
        assert_eq!(Notices::read(file.path()).0, board.all());
        let warnings =
            Vec::from_iter(board.all().iter().flat_map(|it| it.warning(Audience::Operators)));
        let [ProgramWarning { reason, .. }] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(reason.contains("localhost:5432") && reason.contains("name \"db\""), "{reason}");
        assert!(!database.warning(Audience::Public).unwrap().reason.contains("5432"));
    }

    #[test]
    fn only_operators_learn_where_an_image_writes() {
        let notice = Notice::WritesOutside("/srv/a\nb c".to_owned());
        assert_eq!(Notice::parse(notice.to_string().as_bytes()).as_ref(), Some(&notice));
        let names_it = |audience| notice.warning(audience).unwrap().reason.contains("/srv/a\\nb c");
        let audiences = [Audience::Public, Audience::Developers, Audience::Operators];
        assert_eq!(audiences.map(names_it), [false, false, true]);
    }

    #[test]
    fn only_operators_learn_the_name_of_a_process_or_a_host() {
        use Notice::{Abandoned, KilledAtStop, OutsideName, ServerCrashed};
        for kind in [ServerCrashed, KilledAtStop, Abandoned, OutsideName] {
            let notice = kind("a\nb".to_owned());
            assert_eq!(Notice::parse(notice.to_string().as_bytes()).as_ref(), Some(&notice));
            let names_it = |audience| notice.warning(audience).unwrap().reason.contains("a\\nb");
            assert!(names_it(Audience::Operators) && !names_it(Audience::Public));
        }
    }

    #[test]
    fn an_open_port_is_shown_only_to_operators_and_only_until_a_start_without_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let board = NoticeBoard::default().recording_in(file.path().to_owned());
        let [main, other] = [None, Some(6379)].map(Notice::Reachable);
        board.post(Notice::GoUnedited);
        board.set_reachable([main.clone(), other.clone()].into());
        assert_eq!(Notices::read(file.path()).0, [Notice::GoUnedited, main.clone(), other].into());
        board.set_reachable([main.clone()].into());
        board.shared().set_reachable([].into());
        assert_eq!(Notices::read(file.path()).0, [Notice::GoUnedited, main.clone()].into());
        let audiences = [Audience::Public, Audience::Developers, Audience::Operators];
        assert_eq!(
            audiences.map(|audience| main.warning(audience).is_some()),
            [false, false, true]
        );
    }
}

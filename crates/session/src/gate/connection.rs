//! A replica's connection: it speaks to the gate as to the database.

use super::{
    core::Core,
    entry::Entered,
    format::described_as,
    listen::Listening,
    operation::{Outcome, Settings, Stage},
    scope::Place,
    sessions::Session,
    settings::Defaults,
    sql::{self, Class, Statement},
    upstream::{CancelKey, error},
    wire::{Asked, Frame, Frames, Value, put, put_ready, rows},
};
use bytes::{Bytes, BytesMut};
use quorate_types::ReplicaId;
use std::{
    collections::{HashMap, VecDeque},
    io,
    sync::Arc,
};
use tokio::{
    io::AsyncWriteExt as _,
    net::tcp::{OwnedReadHalf, OwnedWriteHalf},
};

/// How many statements and portals a connection may keep.
const KEPT_MAX: usize = 10_000;

/// How many messages are read ahead.
const AHEAD_MAX: usize = 8;

/// What waits to be sent before it is, in bytes.
const OUT_BYTES_MAX: usize = 256 << 10;

/// How the connection's transaction stands.
#[derive(Clone, Debug)]
pub(super) enum Transaction {
    /// There is none.
    None,
    /// It begins with its first operation, in these words.
    Begun(String),
    /// It is open at the database.
    Open {
        session: Arc<Session>,
        /// Where the next operation goes.
        next: Place,
    },
    /// The gate ended it, and the program does not know yet.
    Broken,
}

/// See the module.
pub(super) struct Connection {
    pub(super) core: Arc<Core>,
    pub(super) replica: ReplicaId,
    pub(super) settings: Arc<Settings>,
    /// The settings with which it connected, to which `RESET` goes back.
    pub(super) defaults: Arc<Defaults>,
    pub(super) session: Option<String>,
    /// By what its statements can be cancelled.
    pub(super) cancel_key: CancelKey,
    pub(super) transaction: Transaction,
    /// Whether the transaction ends with the group, without a word from the program.
    pub(super) is_implicit: bool,
    /// Whether a statement of the transaction failed.
    pub(super) has_failed: bool,
    /// Whether it may have changed something.
    pub(super) has_written: bool,
    /// Savepoints in which nothing happened yet, with their names.
    pub(super) savepoints: Vec<(String, Statement)>,
    /// Results that the program reads piece by piece.
    pub(super) cursors: HashMap<String, Cursor>,
    /// Names of savepoints, in the order in which they were made.
    pub(super) names: Vec<String>,
    pub(super) statements: HashMap<String, Prepared>,
    pub(super) listening: Listening,
    /// Whether the last group is answered and no transaction is open.
    is_idle: bool,
    portals: HashMap<String, Portal>,
    frames: Frames<OwnedReadHalf>,
    /// Messages that were read ahead.
    ahead: VecDeque<Asked>,
    socket: OwnedWriteHalf,
    out: BytesMut,
    /// Where the answer to the last Parse stands in what waits to be sent.
    parsed_at: Option<usize>,
    /// An error came: nothing counts until the group's end.
    is_skipping: bool,
}

/// A statement with a name.
#[derive(Clone, Debug)]
pub(super) struct Prepared {
    pub(super) statement: Arc<Statement>,
    pub(super) types: Vec<u32>,
}

/// What a statement is run with.
#[derive(Clone, Debug, Default)]
pub(super) struct Bound {
    pub(super) types: Vec<u32>,
    pub(super) values: Vec<Value>,
    pub(super) formats: Vec<i16>,
}

/// The whole result of a query, and how far it was read.
pub(super) struct Cursor {
    pub(super) outcome: Arc<Outcome>,
    pub(super) read: usize,
    /// Whether it outlives its transaction.
    pub(super) holds: bool,
}

struct Portal {
    statement: Arc<Statement>,
    name: String,
    bound: Bound,
    is_described: bool,
    outcome: Option<Arc<Outcome>>,
    /// How far its rows were sent.
    sent: usize,
}

/// The connection cannot go on.
pub(super) enum Ended {
    Socket,
    Told(Bytes),
}

impl From<io::Error> for Ended {
    fn from(_: io::Error) -> Self {
        Self::Socket
    }
}

impl Connection {
    pub(super) fn new(core: Arc<Core>, entered: Entered) -> Self {
        let Entered { replica, frames, socket, defaults, session, cancel_key } = entered;
        Self {
            core,
            replica,
            settings: Arc::clone(&defaults.settings),
            defaults,
            session,
            cancel_key,
            transaction: Transaction::None,
            is_implicit: false,
            has_failed: false,
            has_written: false,
            savepoints: Vec::new(),
            cursors: HashMap::new(),
            names: Vec::new(),
            statements: HashMap::new(),
            listening: Listening::default(),
            is_idle: true,
            portals: HashMap::new(),
            frames,
            ahead: VecDeque::new(),
            socket,
            out: BytesMut::new(),
            parsed_at: None,
            is_skipping: false,
        }
    }

    /// Serves the replica until it goes.
    pub(super) async fn run(mut self) {
        while let Ok(Some(asked)) = self.next().await {
            match self.answer(asked).await {
                Ok(()) => {}
                Err(Ended::Told(error)) => {
                    self.out.extend_from_slice(&error);
                    let _ = self.flush().await;
                    break;
                }
                Err(Ended::Socket) => break,
            }
        }
        // A program that hangs up drops its transaction.
        self.hang_up().await;
    }

    async fn next(&mut self) -> Result<Option<Asked>, Ended> {
        self.peek(0).await?;
        Ok(self.ahead.pop_front())
    }

    /// The message after so many others that are not answered yet.
    async fn peek(&mut self, at: usize) -> Result<Option<&Asked>, Ended> {
        while self.ahead.len() <= at {
            let Some(asked) = self.read().await? else { break };
            self.ahead.push_back(asked);
        }
        Ok(self.ahead.get(at))
    }

    /// Whether the group ends here. A driver's cache decides what it closes before that.
    async fn is_group_over(&mut self) -> Result<bool, Ended> {
        for at in 0..AHEAD_MAX {
            match self.peek(at).await? {
                Some(Asked::Close { .. }) => {}
                next => return Ok(matches!(next, Some(Asked::Sync))),
            }
        }
        Ok(false)
    }

    async fn read(&mut self) -> Result<Option<Asked>, Ended> {
        let frame = loop {
            tokio::select! {
                frame = self.frames.next() => break frame?,
                heard = self.listening.next(), if self.is_idle => self.notify(heard).await?,
            }
        };
        self.is_idle = false;
        let Some(frame) = frame else { return Ok(None) };
        match Asked::read(&frame) {
            Ok(Asked::Terminate) => Ok(None),
            Ok(asked) => Ok(Some(asked)),
            Err(_) => {
                self.out.extend_from_slice(&malformed(&frame));
                self.flush().await?;
                Err(Ended::Socket)
            }
        }
    }

    /// Passes a notification on. Where some are lost the connection ends, so the program knows.
    async fn notify(&mut self, heard: Option<Bytes>) -> Result<(), Ended> {
        let reason = "notifications are lost: the database went away, or too many were not read";
        let lost = || error("FATAL", "08006", reason, Some("connect and LISTEN again"));
        self.out.extend_from_slice(&heard.clone().unwrap_or_else(lost));
        self.flush().await?;
        heard.map(drop).ok_or(Ended::Socket)
    }

    async fn answer(&mut self, asked: Asked) -> Result<(), Ended> {
        if self.is_skipping && !matches!(asked, Asked::Sync) {
            return Ok(());
        }
        match asked {
            Asked::Query(text) => self.query(&text).await?,
            Asked::Parse { name, sql, types } => self.parse(name, &sql, types).await?,
            Asked::Bind { portal, statement, values, formats } => {
                self.bind(portal, &statement, values, formats).await?;
            }
            Asked::Describe { kind: b'S', name } => self.describe(&name).await?,
            Asked::Describe { name, .. } => self.describe_portal(&name).await?,
            Asked::Execute { portal, rows } => self.execute(&portal, rows).await?,
            Asked::Close { kind, name } => {
                match kind {
                    b'S' => drop(self.statements.remove(&name)),
                    _ => drop(self.portals.remove(&name)),
                }
                put(&mut self.out, b'3', |_| {});
            }
            Asked::Flush => self.flush().await?,
            Asked::Sync => self.sync().await?,
            Asked::Other(b'd' | b'c' | b'f') | Asked::Terminate => {}
            Asked::Other(b'F') => {
                let hint = "large objects and calls by number are not possible: use `bytea`";
                self.fail(&error("ERROR", "0A000", "the gate calls no functions", Some(hint)))
                    .await?;
                // No Sync follows a call.
                self.sync().await?;
            }
            Asked::Other(_) => {
                let reason = "a message of this kind makes no sense here";
                return Err(Ended::Told(error("FATAL", "08P01", reason, None)));
            }
        }
        if self.out.len() > OUT_BYTES_MAX { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), Ended> {
        self.parsed_at = None;
        self.socket.write_all(&self.out).await?;
        self.out.clear();
        Ok(())
    }

    /// Sends an error at once, and passes over the rest of the group.
    async fn fail(&mut self, error: &Bytes) -> Result<(), Ended> {
        self.out.extend_from_slice(error);
        self.is_skipping = true;
        self.has_failed = !matches!(self.transaction, Transaction::None);
        self.flush().await
    }

    fn status(&self) -> u8 {
        match &self.transaction {
            Transaction::None => b'I',
            _ if self.is_implicit => b'I',
            Transaction::Begun(_) | Transaction::Open { .. } if !self.has_failed => b'T',
            _ => b'E',
        }
    }

    async fn sync(&mut self) -> Result<(), Ended> {
        self.end_implicit().await?;
        self.is_skipping = false;
        if matches!(self.transaction, Transaction::None) {
            self.portals.clear();
        }
        let status = self.status();
        self.is_idle = status == b'I';
        put_ready(&mut self.out, status);
        self.flush().await
    }

    /// Statements of one group are kept or dropped together.
    async fn end_implicit(&mut self) -> Result<(), Ended> {
        if !std::mem::take(&mut self.is_implicit) {
            return Ok(());
        }
        let class = if self.is_skipping { Class::Rollback } else { Class::Commit };
        let end = Statement { class, text: String::new() };
        let outcome = self.run_statement(&end, Bound::default()).await?;
        if outcome.stage != Stage::Done {
            self.out.extend_from_slice(&outcome.end);
        }
        Ok(())
    }

    /// Statements in one text. More than one are kept or dropped together.
    async fn query(&mut self, text: &str) -> Result<(), Ended> {
        let script = sql::read(text);
        if script.session.is_some() {
            self.session = script.session;
        }
        if script.statements.is_empty() {
            put(&mut self.out, b'I', |_| {});
        }
        let is_alone = script.statements.len() < 2;
        for statement in script.statements {
            if !is_alone {
                self.begin_implicit();
            }
            let outcome = self.run_statement(&statement, Bound::default()).await?;
            self.out.extend_from_slice(&outcome.notices);
            if outcome.stage != Stage::Done {
                self.fail(&outcome.end).await?;
                break;
            }
            self.out.extend_from_slice(outcome.columns.as_ref().unwrap_or(&Bytes::new()));
            self.out.extend_from_slice(&outcome.rows);
            self.out.extend_from_slice(&outcome.end);
        }
        self.sync().await
    }

    /// What comes next belongs together with what follows it.
    fn begin_implicit(&mut self) {
        if matches!(self.transaction, Transaction::None) {
            self.transaction = Transaction::Begun("BEGIN".to_owned());
            self.is_implicit = true;
        }
    }

    async fn parse(&mut self, name: String, text: &str, types: Vec<u32>) -> Result<(), Ended> {
        let mut script = sql::read(text);
        if script.session.is_some() {
            self.session = script.session;
        }
        if script.statements.len() > 1 {
            let message = "cannot insert multiple commands into a prepared statement";
            return self.fail(&error("ERROR", "42601", message, None)).await;
        }
        if self.statements.len() == KEPT_MAX {
            let hint = "close statements that are not used any more";
            let message = "the connection has too many prepared statements";
            return self.fail(&error("ERROR", "54000", message, Some(hint))).await;
        }
        let empty = Statement { class: Class::Empty, text: String::new() };
        let statement = Arc::new(script.statements.pop().unwrap_or(empty));
        self.statements.insert(name, Prepared { statement, types });
        self.parsed_at = Some(self.out.len());
        put(&mut self.out, b'1', |_| {});
        Ok(())
    }

    async fn bind(
        &mut self,
        portal: String,
        name: &str,
        values: Vec<Value>,
        formats: Vec<i16>,
    ) -> Result<(), Ended> {
        let Some(prepared) = self.statements.get(name).cloned() else {
            let message = format!("prepared statement \"{name}\" does not exist");
            return self.fail(&error("ERROR", "26000", &message, None)).await;
        };
        if self.portals.len() == KEPT_MAX {
            let message = "the connection has too many portals";
            return self.fail(&error("ERROR", "54000", message, None)).await;
        }
        let bound = Bound { types: prepared.types, values, formats };
        let (statement, name) = (prepared.statement, name.to_owned());
        let (is_described, outcome, sent) = (false, None, 0);
        let made = Portal { statement, name, bound, is_described, outcome, sent };
        self.portals.insert(portal, made);
        put(&mut self.out, b'2', |_| {});
        Ok(())
    }

    async fn describe(&mut self, name: &str) -> Result<(), Ended> {
        let Some(Prepared { statement, types }) = self.statements.get(name).cloned() else {
            let message = format!("prepared statement \"{name}\" does not exist");
            return self.fail(&error("ERROR", "26000", &message, None)).await;
        };
        let settings = Arc::clone(&self.settings);
        let asked = self.core.describe(self.replica, &settings, (&statement.text, &types)).await;
        match asked {
            Ok(described) => match described.error {
                Some(error) => {
                    if let Some(at) = self.parsed_at {
                        self.out.truncate(at);
                    }
                    self.fail(&error).await
                }
                None => {
                    self.out.extend_from_slice(&described.parameters);
                    self.out.extend_from_slice(&described.columns);
                    Ok(())
                }
            },
            Err(lost) => self.fail(&error("ERROR", "08006", &lost.to_string(), None)).await,
        }
    }

    /// Drivers ask this right before they execute: the result knows it.
    async fn describe_portal(&mut self, name: &str) -> Result<(), Ended> {
        let next = self.peek(0).await?;
        let is_executed = matches!(next, Some(Asked::Execute { portal, .. }) if portal == name);
        if let Some(columns) = self.cursors.get(name).and_then(|it| it.outcome.columns.as_ref()) {
            self.out.extend_from_slice(columns);
            return Ok(());
        }
        let Some(portal) = self.portals.get_mut(name) else {
            let message = format!("portal \"{name}\" does not exist");
            return self.fail(&error("ERROR", "34000", &message, None)).await;
        };
        if is_executed {
            portal.is_described = true;
            return Ok(());
        }
        let (statement, formats) = (portal.name.clone(), portal.bound.formats.clone());
        let before = self.out.len();
        self.describe(&statement).await?;
        // Of the two messages it wants the second.
        if !self.is_skipping && self.out.len() > before {
            let both = self.out.split_off(before).freeze();
            let (_, at) = rows(&both, 0, 1);
            let columns = both.slice(at..);
            self.out
                .extend_from_slice(&described_as(&columns, &formats).map_or(columns, |it| it.0));
        }
        Ok(())
    }

    async fn execute(&mut self, name: &str, rows_max: usize) -> Result<(), Ended> {
        let Some(portal) = self.portals.get(name) else {
            let message = format!("portal \"{name}\" does not exist");
            return self.fail(&error("ERROR", "34000", &message, None)).await;
        };
        let outcome = if let Some(outcome) = &portal.outcome {
            Arc::clone(outcome)
        } else {
            let (statement, bound) = (Arc::clone(&portal.statement), portal.bound.clone());
            let prepared = portal.name.clone();
            // What does not end its group here belongs together with what follows.
            if !self.is_group_over().await? {
                self.begin_implicit();
            }
            let outcome = self.run_statement(&statement, bound).await?;
            self.out.extend_from_slice(&outcome.notices);
            if outcome.stage != Stage::Done {
                if let Some(at) = self.parsed_at.filter(|_| outcome.stage == Stage::Parse) {
                    self.out.truncate(at);
                    self.statements.remove(&prepared);
                }
                return self.fail(&outcome.end).await;
            }
            self.parsed_at = None;
            outcome
        };
        let Some(portal) = self.portals.get_mut(name) else { return Ok(()) };
        if std::mem::take(&mut portal.is_described) {
            match &outcome.columns {
                Some(columns) => self.out.extend_from_slice(columns),
                None => put(&mut self.out, b'n', |_| {}),
            }
        }
        let rows_max = if rows_max == 0 { usize::MAX } else { rows_max };
        let (sent, at) = rows(&outcome.rows, portal.sent, rows_max);
        self.out.extend_from_slice(&sent);
        portal.sent = at;
        if at < outcome.rows.len() {
            put(&mut self.out, b's', |_| {});
        } else {
            self.out.extend_from_slice(&outcome.end);
        }
        portal.outcome = Some(outcome);
        Ok(())
    }
}

fn malformed(frame: &Frame) -> Bytes {
    let message = format!("a message of kind `{}` makes no sense", char::from(frame.tag()));
    error("FATAL", "08P01", &message, Some("texts have to be UTF-8"))
}

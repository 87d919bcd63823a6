//! What becomes of one statement of a replica.

use super::{
    cancel::Waiting,
    connection::{Bound, Connection, Ended, Transaction},
    entry::{is_utf8, put_parameter},
    operation::{Effect, Operation, Outcome, Stage},
    scope::{Place, Trouble, Verdict},
    sql::{Argument, Class, SESSION, Statement},
    upstream::error,
    wire::{put, put_text},
};
use bytes::{BufMut as _, Bytes, BytesMut};
use std::sync::Arc;

/// The error of every statement in a transaction that failed.
const FAILED: &str =
    "current transaction is aborted, commands ignored until end of transaction block";

pub(super) type Done = Result<Arc<Outcome>, Ended>;

impl Connection {
    pub(super) fn done(&self, outcome: Outcome) -> Done {
        let _ = self;
        Ok(Arc::new(outcome))
    }

    pub(super) fn tag(&self, tag: &str) -> Done {
        self.done(Outcome::complete(tag, b'I'))
    }

    pub(super) fn refuse(&self, code: &str, message: &str, hint: &str) -> Done {
        let hint = Some(hint).filter(|hint| !hint.is_empty());
        self.done(Outcome::failed(error("ERROR", code, message, hint), b'E'))
    }

    /// Runs a statement, or has it voted on.
    pub(super) async fn run_statement(&mut self, statement: &Statement, bound: Bound) -> Done {
        let formats = bound.formats.clone();
        let outcome = self.run_by_class(statement, bound).await?;
        self.in_formats(outcome, &formats).await
    }

    async fn run_by_class(&mut self, statement: &Statement, bound: Bound) -> Done {
        let goes_back = word(&statement.text) == "rollback" && self.is_open();
        let is_over = matches!(statement.class, Class::Commit | Class::Rollback | Class::Empty);
        if self.has_failed && !goes_back && !is_over {
            return self.refuse("25P02", FAILED, "");
        }
        match &statement.class {
            Class::Empty => self.done(empty()),
            Class::Refused(what) => {
                self.refuse("0A000", "the gate does not do this", &format!("it refuses {what}"))
            }
            Class::Listen(verb, channel) => self.listen(verb, channel.as_deref()).await,
            Class::Nothing(tag) => self.tag(tag),
            Class::Begin(begin) => {
                self.is_implicit = false;
                if matches!(self.transaction, Transaction::None) {
                    self.transaction = Transaction::Begun(begin.clone());
                }
                self.tag("BEGIN")
            }
            Class::Commit if self.has_failed => self.end("ROLLBACK", Effect::Rollback).await,
            Class::Commit => self.end("COMMIT", Effect::Commit).await,
            Class::Rollback => self.end("ROLLBACK", Effect::Rollback).await,
            Class::Declare { name, holds, query } => {
                self.declare((name, *holds), &statement.text[*query..], bound).await
            }
            Class::Fetch { name, rows, moves } => self.fetch(name, *rows, *moves),
            Class::Close(name) => {
                match name {
                    Some(name) => drop(self.cursors.remove(name)),
                    None => self.cursors.clear(),
                }
                self.tag("CLOSE CURSOR")
            }
            Class::Set(name, value) => self.set(name, value.as_deref(), false).await,
            Class::SetConfig(name, value) => {
                let (name, value) = (argument(name, &bound), argument(value, &bound));
                self.set(&name.unwrap_or_default(), value.as_deref(), true).await
            }
            Class::ResetAll => {
                if statement.text.eq_ignore_ascii_case("discard all") {
                    self.listen("UNLISTEN", None).await?;
                }
                self.cursors.clear();
                (self.settings, self.session) = (Arc::clone(&self.defaults.settings), None);
                self.tag("RESET")
            }
            Class::Deallocate(name) => {
                match name {
                    Some(name) => drop(self.statements.remove(name)),
                    None => self.statements.clear(),
                }
                self.tag("DEALLOCATE")
            }
            _ => self.ask(statement, bound).await,
        }
    }

    /// What the database has to answer: for this replica alone, or after a vote.
    async fn ask(&mut self, statement: &Statement, bound: Bound) -> Done {
        match &statement.class {
            Class::Private => self.privately(self.operation(statement, bound, Effect::Read)).await,
            Class::Read
                if self.session.is_none()
                    && !matches!(self.transaction, Transaction::Open { .. }) =>
            {
                self.privately(self.operation(statement, bound, Effect::Read)).await
            }
            Class::Named { .. } if matches!(self.transaction, Transaction::None) => {
                let message = "savepoints live in transaction blocks alone";
                self.refuse("25P01", message, "begin a transaction")
            }
            Class::Named { makes, at } => match self.savepoint(statement, at.clone()) {
                Some(tag) => self.tag(tag),
                None => {
                    if let Some(failed) = self.mark_savepoints().await? {
                        return Ok(failed);
                    }
                    let text = self.renamed(&statement.text, *makes, at.clone());
                    let renamed = Statement { text, class: Class::Write };
                    self.vote(self.operation(&renamed, bound, Effect::Read)).await
                }
            },
            class => {
                if let Some(failed) = self.mark_savepoints().await? {
                    return Ok(failed);
                }
                let effect = match class {
                    Class::Read => Effect::Read,
                    Class::Write => Effect::Write,
                    _ => Effect::Schema,
                };
                self.vote(self.operation(statement, bound, effect)).await
            }
        }
    }

    fn is_open(&self) -> bool {
        matches!(self.transaction, Transaction::Begun(_) | Transaction::Open { .. })
    }

    pub(super) fn operation(
        &self,
        statement: &Statement,
        bound: Bound,
        effect: Effect,
    ) -> Operation {
        let begin = match &self.transaction {
            Transaction::Begun(begin) => Some(begin.clone()),
            _ => None,
        };
        let Bound { types, values, mut formats } = bound;
        // One for all columns says the same as one for each, and none as all text.
        if formats.iter().all(|&format| format == formats[0]) {
            formats.truncate(1);
            formats.retain(|&format| format != 0);
        }
        let plain = Operation::plain(&statement.text, &self.settings, effect);
        Operation { begin, types, values, formats, ..plain }
    }

    /// Ends the transaction.
    async fn end(&mut self, tag: &str, effect: Effect) -> Done {
        let outcome = self.end_at_database(tag, effect).await?;
        if effect != Effect::Commit || outcome.stage != Stage::Done {
            self.listening.pending.clear();
        }
        if let Err(reason) = self.commit_listening().await {
            let message = format!("the transaction is committed, but its LISTEN failed: {reason}");
            return Err(Ended::Told(error("FATAL", "08006", &message, None)));
        }
        Ok(outcome)
    }

    async fn end_at_database(&mut self, tag: &str, effect: Effect) -> Done {
        (self.is_implicit, self.has_failed) = (false, false);
        let has_written = std::mem::take(&mut self.has_written);
        self.savepoints.clear();
        self.names.clear();
        self.cursors.retain(|_, cursor| cursor.holds);
        match self.transaction {
            Transaction::None | Transaction::Begun(_) => {
                self.transaction = Transaction::None;
                self.tag(tag)
            }
            Transaction::Broken => {
                self.transaction = Transaction::None;
                self.tag("ROLLBACK")
            }
            Transaction::Open { .. } => {
                let end = Operation::plain(tag, &Arc::default(), effect);
                let ended =
                    if has_written { self.vote(end).await } else { self.end_reading(tag, end) };
                // A commit that fails ends its transaction, too.
                self.transaction = Transaction::None;
                ended
            }
        }
    }

    /// A transaction that changed nothing ends alike for everybody, so nobody has to wait for it.
    fn end_reading(&mut self, tag: &str, end: Operation) -> Done {
        let transaction = std::mem::replace(&mut self.transaction, Transaction::None);
        if let Transaction::Open { session, next } = transaction {
            let verdict = session.scope().follow(next, self.replica, Arc::new(end));
            match verdict {
                Verdict::Execute => {
                    tokio::spawn(Arc::clone(&self.core).execute(session, next));
                }
                Verdict::Wait => {}
                Verdict::Refused(trouble) => return self.in_trouble(&trouble),
            }
        }
        self.tag(tag)
    }

    /// The program hung up: its transaction is dropped, if enough others do the same.
    pub(super) async fn hang_up(&mut self) {
        if let Transaction::Open { session, next } = &self.transaction {
            let rollback = Operation::plain("ROLLBACK", &Arc::default(), Effect::Rollback);
            let verdict = session.scope().follow(*next, self.replica, Arc::new(rollback));
            if verdict == Verdict::Execute {
                Arc::clone(&self.core).execute(Arc::clone(session), *next).await;
            }
        }
    }

    /// Reads for this replica alone.
    async fn privately(&mut self, operation: Operation) -> Done {
        match self.core.privately(self.replica, &operation).await {
            Ok(outcome) => self.done(outcome),
            Err(lost) => self.refuse("08006", &lost.to_string(), "is the database up?"),
        }
    }

    /// Sets something for this connection.
    async fn set(&mut self, name: &str, value: Option<&str>, gives_row: bool) -> Done {
        let name = name.to_ascii_lowercase();
        let own = value.unwrap_or_default();
        if name == "client_encoding" && value.is_some_and(|it| !is_utf8(it)) {
            let message = format!("client_encoding is {own}, and replicas have to agree");
            return self.refuse("22023", &message, "set client_encoding to UTF8");
        }
        if name == SESSION {
            self.session = Some(own.to_owned()).filter(|it| !it.is_empty());
        }
        if matches!(name.as_str(), SESSION | "application_name" | "client_encoding") {
            let mut outcome = if gives_row { row(own) } else { Outcome::complete("SET", b'I') };
            if name == "application_name" {
                let mut told = BytesMut::new();
                put_parameter(&mut told, "application_name", own);
                outcome.notices = told.freeze();
            }
            return self.done(outcome);
        }
        let tag = if value.is_some() { "SET" } else { "RESET" };
        let (settings, defaults) =
            (Arc::clone(&self.settings), Arc::clone(&self.defaults.settings));
        let value = value.or_else(|| defaults.get(&name).map(String::as_str));
        let set = self.core.set(self.replica, &settings, (&name, value)).await;
        let outcome = match set {
            Ok(outcome) => outcome,
            Err(lost) => return self.refuse("08006", &lost.to_string(), "is the database up?"),
        };
        if outcome.stage == Stage::Done {
            let settings = Arc::make_mut(&mut self.settings);
            match value {
                Some(value) => drop(settings.insert(name, value.to_owned())),
                None => drop(settings.remove(&name)),
            }
            if !gives_row {
                let plain = Outcome::complete(tag, b'I');
                return self.done(Outcome { notices: outcome.notices, ..plain });
            }
        }
        self.done(outcome)
    }

    /// Has an operation voted on, and waits for what comes of it.
    pub(super) async fn vote(&mut self, operation: Operation) -> Done {
        if let Err(trouble) = self.core.sessions.add(self.replica, operation.size()) {
            return self.in_trouble(&trouble);
        }
        let operation = Arc::new(operation);
        self.has_written |= matches!(operation.effect, Effect::Write | Effect::Schema);
        let (session, cast) = if let Transaction::Open { session, next } = &self.transaction {
            let verdict = session.scope().follow(*next, self.replica, Arc::clone(&operation));
            (Arc::clone(session), (*next, verdict))
        } else {
            let Some(name) = &self.session else {
                return self.without_session();
            };
            match self.core.sessions.enter(name, self.replica) {
                Ok(session) => {
                    let cast = session.scope().begin(self.replica, Arc::clone(&operation));
                    (session, cast)
                }
                Err(trouble) => return self.in_trouble(&trouble),
            }
        };
        let place = cast.0;
        let waiting = Waiting { by: self.replica, session: Arc::clone(&session), place };
        self.core.cancels.wait(self.cancel_key, Some(waiting));
        let outcome = self.core.outcome(&session, cast, self.replica).await;
        self.core.cancels.wait(self.cancel_key, None);
        match outcome {
            Ok(outcome) => {
                self.has_failed = outcome.status == b'E';
                self.transaction = if outcome.status == b'I' {
                    self.has_written = false;
                    Transaction::None
                } else {
                    let next = Place { operation: place.operation + 1, ..place };
                    Transaction::Open { session, next }
                };
                Ok(outcome)
            }
            Err(trouble) => {
                self.core.accuse(self.replica, &session.name, &operation.sql, &trouble);
                self.in_trouble(&trouble)
            }
        }
    }

    fn without_session(&self) -> Done {
        let message = "the statement belongs to no request, so replicas cannot vote on it";
        let hint = "run it against the database itself, as for migrations; a program that \
                    Quorate does not start names its request with \
                    set_config('quorate.session', .., false)";
        self.refuse("QU001", message, hint)
    }

    fn in_trouble(&mut self, trouble: &Trouble) -> Done {
        if !matches!(self.transaction, Transaction::None) {
            self.transaction =
                if self.is_implicit { Transaction::None } else { Transaction::Broken };
        }
        match trouble {
            Trouble::Differs(reason) => {
                let message = format!("the other replicas asked for something else: {reason}");
                let hint = "values that a program makes, such as times and ids, have to be agreed \
                            on, or come from a default of the database";
                Err(Ended::Told(error("FATAL", "QU002", &message, Some(hint))))
            }
            Trouble::NoAgreement(reason) => {
                let message = format!("no f + 1 replicas asked for the same: {reason}");
                let hint = "values that a program makes, such as times and ids, have to be agreed \
                            on, or come from a default of the database";
                self.refuse("QU003", &message, hint)
            }
            Trouble::Aborted(reason) => {
                self.refuse("QU004", &format!("the transaction was ended: {reason}"), "")
            }
            Trouble::Database(reason) => {
                self.refuse("08006", &format!("the database: {reason}"), "is the database up?")
            }
            Trouble::Full(reason) => self.refuse("54000", reason, ""),
        }
    }
}

/// The first word of a statement, in lower case.
pub(super) fn word(text: &str) -> String {
    text.split(|it: char| !it.is_ascii_alphabetic()).next().unwrap_or_default().to_ascii_lowercase()
}

fn argument(argument: &Argument, bound: &Bound) -> Option<String> {
    match argument {
        Argument::Text(text) => Some(text.clone()),
        Argument::Bound(at) => {
            let bytes = bound.values.get(*at)?.bytes.as_ref()?;
            Some(String::from_utf8_lossy(bytes).into_owned())
        }
    }
}

fn empty() -> Outcome {
    let mut end = BytesMut::new();
    put(&mut end, b'I', |_| {});
    Outcome { end: end.freeze(), ..Outcome::complete("", b'I') }
}

/// What `set_config` gives.
fn row(value: &str) -> Outcome {
    let (mut columns, mut rows) = (BytesMut::new(), BytesMut::new());
    put(&mut columns, b'T', |out| {
        out.put_u16(1);
        put_text(out, "set_config");
        out.put_i32(0);
        out.put_i16(0);
        out.put_i32(25);
        out.put_i16(-1);
        out.put_i32(-1);
        out.put_i16(0);
    });
    put(&mut rows, b'D', |out| {
        out.put_u16(1);
        out.put_u32(u32::try_from(value.len()).unwrap_or(0));
        out.put_slice(value.as_bytes());
    });
    let (columns, rows): (Option<Bytes>, Bytes) = (Some(columns.freeze()), rows.freeze());
    Outcome { columns, rows, ..Outcome::complete("SELECT 1", b'I') }
}

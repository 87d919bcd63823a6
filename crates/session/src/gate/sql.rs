//! What a statement is to the gate: an operation to vote on, a setting, or nobody else's business.

use super::lexer::{Kind, Token, tokens};
use std::ops::Range;

/// What becomes of a statement.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Class {
    /// There is none.
    Empty,
    /// A transaction begins, with these words.
    Begin(String),
    /// It ends.
    Commit,
    /// It ends, and nothing was done.
    Rollback,
    /// It names a savepoint of the transaction, at this place.
    Named {
        /// Whether the name begins here.
        makes: bool,
        /// Where the name stands.
        at: Range<usize>,
    },
    /// A cursor is opened over the query that begins at this byte.
    Declare {
        /// The cursor's name.
        name: String,
        /// Whether it outlives its transaction.
        holds: bool,
        /// Where the query begins.
        query: usize,
    },
    /// So many rows of a cursor, or all that are left.
    Fetch {
        /// The cursor's name.
        name: String,
        /// How many.
        rows: Option<usize>,
        /// Whether they are passed over.
        moves: bool,
    },
    /// A cursor is closed; without a name, all are.
    Close(Option<String>),
    /// A setting of the connection; without a value, its default.
    Set(String, Option<String>),
    /// The same as a function, which also gives a row.
    SetConfig(Argument, Argument),
    /// All settings are put back.
    ResetAll,
    /// A prepared statement is not needed any more; without a name, none is.
    Deallocate(Option<String>),
    /// `LISTEN` or `UNLISTEN`, and the channel; without one, all.
    Listen(&'static str, Option<String>),
    /// Nothing that the gate keeps changes; this is the tag to answer with.
    Nothing(&'static str),
    /// It reads catalogues or settings, or nothing at all: no operation of the session.
    Private,
    /// It reads tables.
    Read,
    /// It may change rows.
    Write,
    /// It may change tables.
    Schema,
    /// The gate does not do this.
    Refused(&'static str),
}

/// An argument of `set_config`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Argument {
    /// It stands in the statement.
    Text(String),
    /// It is bound to the statement, at this position from 0.
    Bound(usize),
}

/// A statement and its class.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Statement {
    pub(crate) class: Class,
    /// Without the comments around it.
    pub(crate) text: String,
}

/// What a text of SQL holds.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Script {
    pub(crate) statements: Vec<Statement>,
    /// The session that a comment names.
    pub(crate) session: Option<String>,
}

/// The setting that names the session of what follows.
pub(crate) const SESSION: &str = "quorate.session";

/// How a comment names it.
const MARK: &str = "quorate.session='";
/// How tracing libraries name the request that a statement belongs to; its id follows.
const TRACE: &str = "traceparent='00-";

/// Functions by which a statement changes nothing, beside those that begin with `pg_get_`.
const HARMLESS: &str = " count sum avg min max coalesce nullif greatest least lower upper length \
    trim btrim ltrim rtrim substring substr replace concat concat_ws format round ceil floor abs \
    now date_trunc date_part extract to_char to_date to_timestamp age exists in any all some \
    values and or not cast array array_agg string_agg json_agg jsonb_agg json_build_object \
    jsonb_build_object row_to_json to_json to_jsonb row_number rank dense_rank lag lead over \
    filter unnest generate_series on using select from as by when then else where join distinct \
    random gen_random_uuid position strpos split_part left right mod numeric decimal varchar char \
    timestamp time interval row power sqrt with materialized limit offset union except intersect \
    version current_schema current_schemas current_database current_setting format_type \
    quote_ident regexp_replace regexp_matches pg_table_is_visible pg_type_is_visible \
    pg_backend_pid pg_is_in_recovery has_table_privilege has_schema_privilege to_regtype \
    to_regclass     col_description obj_description generate_subscripts pg_encoding_to_char \
    pg_index_column_has_property array_to_string array_length cardinality \
    pg_relation_is_publishable lateral ordinality     bool_or bool_and every ";

/// Functions whose values are the same for all replicas, whenever they ask.
const CONSTANT: &str = " version current_schema current_schemas current_database current_setting \
    pg_backend_pid pg_is_in_recovery to_regtype format_type cast row array lower upper \
    pg_postmaster_start_time extract numeric ";

/// Parts of the names of functions that reach beyond a read-only transaction, or that run SQL from
/// a text. They are looked for in the raw text, so no way to quote or to call hides them; `U&`
/// would spell a name with escapes.
const NEVER_PRIVATE: [&str; 14] = [
    "pg_terminate_backend",
    "pg_cancel_backend",
    "pg_advisory_",
    "pg_try_advisory_",
    "pg_notify",
    "pg_logical_",
    "_replication_slot",
    "pg_stat_reset",
    "pg_reload_conf",
    "query_to_xml",
    "ts_stat",
    "ts_rewrite",
    "dblink",
    "u&\"",
];

/// Functions on large objects.
const LARGE_OBJECTS: &str = " lo_creat lo_create lo_open lo_close loread lowrite lo_import \
    lo_export lo_unlink lo_get lo_put lo_from_bytea ";

/// Words that give another value each time.
const CLOCKS: &str = " current_timestamp current_date current_time localtime localtimestamp ";

/// The words between which tables of a `FROM` do not stand.
const AFTER_TABLES: &str = " where group order having limit offset fetch union except intersect \
    window select returning set values ";

fn is_in(list: &str, word: &str) -> bool {
    !word.is_empty() && list.split(' ').any(|one| one == word)
}

/// A statement's tokens, without comments.
struct Reader<'a> {
    text: &'a str,
    tokens: &'a [Token],
}

/// Reads a text of SQL.
pub(crate) fn read(text: &str) -> Script {
    let all = tokens(text);
    let mut script = Script::default();
    let comments = all.iter().filter(|token| token.kind == Kind::Comment);
    for comment in comments.map(|token| &text[token.from..token.to]) {
        script.session = script.session.or_else(|| named_session(comment));
    }
    let code: Vec<Token> = all.into_iter().filter(|it| it.kind != Kind::Comment).collect();
    // The body of a function may hold semicolons outside of quotes.
    let is_function = text.contains("BEGIN ATOMIC") || text.contains("begin atomic");
    let is_end = |it: &Token| it.kind == Kind::Mark(b';') && !is_function;
    for tokens in code.split(is_end).filter(|tokens| !tokens.is_empty()) {
        let (from, to) = (tokens[0].from, tokens[tokens.len() - 1].to);
        let tokens: Vec<Token> = tokens
            .iter()
            .map(|it| Token { kind: it.kind, from: it.from - from, to: it.to - from })
            .collect();
        let text = &text[from..to];
        let class = Reader { text, tokens: &tokens }.class();
        script.statements.push(Statement { class, text: text.to_owned() });
    }
    script
}

fn named_session(comment: &str) -> Option<String> {
    let marked = comment.split_once(MARK).and_then(|(_, rest)| rest.split('\'').next());
    let traced = || comment.split_once(TRACE).and_then(|(_, rest)| rest.split('-').next());
    marked.or_else(traced).map(str::to_owned)
}

impl Reader<'_> {
    fn at(&self, position: usize) -> &str {
        self.tokens.get(position).map_or("", |token| &self.text[token.from..token.to])
    }

    /// The plain word at a position, in lower case.
    fn word(&self, position: usize) -> String {
        match self.tokens.get(position) {
            Some(Token { kind: Kind::Word, .. }) => self.at(position).to_ascii_lowercase(),
            _ => String::new(),
        }
    }

    fn is(&self, position: usize, mark: u8) -> bool {
        self.tokens.get(position).is_some_and(|token| token.kind == Kind::Mark(mark))
    }

    fn has(&self, word: &str) -> bool {
        (0..self.tokens.len()).any(|at| self.at(at).eq_ignore_ascii_case(word))
    }

    fn class(&self) -> Class {
        let (first, second) = (self.word(0), self.word(1));
        match (first.as_str(), second.as_str()) {
            ("begin", _) | ("start", "transaction") => self.begin(),
            ("prepare", "transaction") | ("commit" | "rollback", "prepared") => {
                Class::Refused("two-phase commits: the gate decides alone when a transaction ends")
            }
            ("commit" | "end" | "rollback" | "abort", _) if self.has("chain") => {
                Class::Refused("AND CHAIN: begin the next transaction by itself")
            }
            ("commit" | "end", _) => Class::Commit,
            ("rollback" | "abort", _) if !self.has("to") => Class::Rollback,
            ("savepoint", _) => self.named(true, 1),
            ("rollback" | "abort" | "release", _) => self.named(false, self.tokens.len() - 1),
            ("declare", _) => self.declare(),
            ("close", "all") => Class::Close(None),
            ("close", _) => Class::Close(Some(self.name(1))),
            ("fetch" | "move", _) => self.fetch(first == "move"),
            ("set", _) => self.set(),
            ("reset", "all") | ("discard", _) => Class::ResetAll,
            ("reset", "time") => Class::Set("timezone".to_owned(), None),
            ("reset", _) => {
                Class::Set((1..self.tokens.len()).map(|at| self.name(at)).collect(), None)
            }
            ("deallocate", _) => self.deallocate(),
            ("unlisten", _) if self.is(1, b'*') => Class::Listen("UNLISTEN", None),
            ("listen" | "unlisten", _) if self.tokens.len() != 2 => {
                Class::Refused("a LISTEN or UNLISTEN that does not name one channel")
            }
            ("unlisten", _) => Class::Listen("UNLISTEN", Some(self.name(1))),
            ("listen", _) => Class::Listen("LISTEN", Some(self.name(1))),
            ("copy", _) => {
                Class::Refused("COPY: use INSERT, or connect to the database itself for it")
            }
            ("prepare" | "execute", _) => {
                Class::Refused("PREPARE and EXECUTE in SQL: let the driver prepare statements")
            }
            ("show", _) => Class::Private,
            ("select" | "with" | "values" | "table", _) => self.query(),
            ("insert" | "update" | "delete" | "merge" | "call" | "do" | "lock" | "notify", _) => {
                Class::Write
            }
            _ if self.is(0, b'(') => self.query(),
            _ => Class::Schema,
        }
    }

    fn begin(&self) -> Class {
        const MODES: &str = " isolation level serializable repeatable read committed uncommitted \
            only write not deferrable ";
        let from = if matches!(self.word(1).as_str(), "work" | "transaction") { 2 } else { 1 };
        let mut begin = "BEGIN".to_owned();
        for at in from..self.tokens.len() {
            let word = self.word(at);
            if is_in(MODES, &word) {
                begin.push(' ');
                begin.push_str(&word.to_ascii_uppercase());
            } else if self.is(at, b',') {
                begin.push(',');
            } else {
                return Class::Refused("a BEGIN with words that PostgreSQL does not know");
            }
        }
        Class::Begin(begin)
    }

    fn named(&self, makes: bool, position: usize) -> Class {
        match self.tokens.get(position) {
            Some(Token { kind: Kind::Word | Kind::Name, from, to }) => {
                Class::Named { makes, at: *from..*to }
            }
            // The database says what is wrong with it.
            _ => Class::Write,
        }
    }

    fn declare(&self) -> Class {
        let find =
            |from: usize, word: &str| (from..self.tokens.len()).find(|&at| self.word(at) == word);
        let query = find(2, "cursor").and_then(|cursor| Some((cursor, find(cursor, "for")?)));
        match query.map(|(cursor, at)| (cursor, at, self.tokens.get(at + 1))) {
            Some((cursor, at, Some(first))) if self.word(2) != "binary" => {
                let holds = (cursor..at).any(|at| self.word(at) == "with");
                Class::Declare { name: self.name(1), holds, query: first.from }
            }
            // The database says what is wrong with it.
            None => Class::Write,
            _ => Class::Refused("binary cursors"),
        }
    }

    fn fetch(&self, moves: bool) -> Class {
        let last = self.tokens.len() - 1;
        let words: Vec<String> = (1..last)
            .map(|at| self.at(at).to_ascii_lowercase())
            .filter(|word| !matches!(word.as_str(), "from" | "in" | "forward"))
            .collect();
        let rows = match words.as_slice() {
            [] => Some(1),
            [one] if one == "next" => Some(1),
            [one] if one == "all" => None,
            [one] if one.parse::<usize>().is_ok() => one.parse().ok(),
            _ => return Class::Refused("cursors that go back: read them forwards"),
        };
        Class::Fetch { name: self.name(last), rows, moves }
    }

    fn deallocate(&self) -> Class {
        let at = if self.word(1) == "prepare" { 2 } else { 1 };
        let is_all = self.word(at) == "all";
        Class::Deallocate((!is_all).then(|| self.name(at)))
    }

    /// A name as the database reads it.
    fn name(&self, position: usize) -> String {
        let text = self.at(position);
        match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
            Some(quoted) => quoted.replace("\"\"", "\""),
            None => text.to_ascii_lowercase(),
        }
    }

    /// A value as `set_config` takes it.
    fn value(&self, position: usize) -> String {
        let text = self.at(position);
        match text.strip_prefix('\'').and_then(|text| text.strip_suffix('\'')) {
            Some(quoted) => quoted.replace("''", "'"),
            None => text.to_owned(),
        }
    }

    fn set(&self) -> Class {
        let at = if self.word(1) == "session" { 2 } else { 1 };
        match self.word(at).as_str() {
            // They hold for the transaction alone, which all replicas share.
            "local" | "transaction" | "constraints" => return Class::Write,
            "characteristics" => return self.characteristics(),
            "time" if self.word(at + 1) == "zone" => {
                let is_default = matches!(self.word(at + 2).as_str(), "local" | "default");
                let value = (!is_default).then(|| self.value(at + 2));
                return Class::Set("timezone".to_owned(), value);
            }
            "names" => return Class::Set("client_encoding".to_owned(), Some(self.value(at + 1))),
            "role" if !self.is(at + 1, b'=') => {
                return Class::Set("role".to_owned(), Some(self.value(at + 1)));
            }
            "authorization" => return Class::Refused("SET SESSION AUTHORIZATION"),
            _ => {}
        }
        let mut name = self.name(at);
        let mut equals = at + 1;
        while self.is(equals, b'.') {
            name = format!("{name}.{}", self.name(equals + 1));
            equals += 2;
        }
        if !self.is(equals, b'=') && self.word(equals) != "to" {
            return Class::Refused("a SET that is not `SET name TO value`");
        }
        if self.word(equals + 1) == "default" {
            return Class::Set(name, None);
        }
        let values = (equals + 1..self.tokens.len()).filter(|&at| !self.is(at, b','));
        let mut value = String::new();
        for at in values {
            // A sign belongs to its number.
            if !value.is_empty() && !value.ends_with('-') {
                value.push_str(", ");
            }
            value.push_str(&self.value(at));
        }
        Class::Set(name, Some(value))
    }

    /// `SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL ..` or `READ ONLY`.
    fn characteristics(&self) -> Class {
        let words: Vec<String> = (5..self.tokens.len()).map(|at| self.word(at)).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (name, value) = match words.as_slice() {
            ["isolation", "level", level @ ..] => {
                ("default_transaction_isolation", level.join(" "))
            }
            ["read", "only"] => ("default_transaction_read_only", "on".to_owned()),
            ["read", "write"] => ("default_transaction_read_only", "off".to_owned()),
            _ => return Class::Refused("several characteristics at once: set them one by one"),
        };
        Class::Set(name.to_owned(), Some(value))
    }

    /// `SELECT set_config(NAME, VALUE, false)`, and nothing else.
    fn set_config(&self) -> Option<Class> {
        let at = if self.word(1) == "pg_catalog" && self.is(2, b'.') { 3 } else { 1 };
        let marks = [(1, b'('), (3, b','), (5, b','), (7, b')')];
        let is_form = marks.iter().all(|&(offset, mark)| self.is(at + offset, mark));
        let is_last = self.tokens.len() == at + 8 || self.word(at + 8) == "as";
        let is_lasting = matches!(self.word(at + 6).as_str(), "false" | "f");
        if self.word(at) != "set_config" || !is_form || !is_last || !is_lasting {
            return None;
        }
        let argument = |at: usize| match self.tokens.get(at)?.kind {
            Kind::Text => Some(Argument::Text(self.value(at))),
            Kind::Parameter => {
                let number: usize = self.at(at).get(1..)?.parse().ok()?;
                Some(Argument::Bound(number.checked_sub(1)?))
            }
            _ => None,
        };
        Some(Class::SetConfig(argument(at + 2)?, argument(at + 4)?))
    }

    fn query(&self) -> Class {
        if let Some(set) = self.set_config() {
            return set;
        }
        let functions: Vec<String> = (0..self.tokens.len())
            .filter(|&at| self.is(at + 1, b'('))
            .filter(|&at| matches!(self.tokens[at].kind, Kind::Word | Kind::Name))
            .map(|at| self.name(at))
            .collect();
        if functions == ["pg_advisory_unlock_all"] {
            return Class::Nothing("SELECT 1");
        }
        if functions.iter().any(|it| is_in(LARGE_OBJECTS, it)) {
            return Class::Refused("large objects: use a column of type `bytea`");
        }
        if self.reaches_out() {
            return Class::Write;
        }
        let locks = self.has("for") && (self.has("update") || self.has("share"));
        let changes = ["into", "insert", "update", "delete", "merge"];
        if locks || changes.iter().any(|word| self.has(word)) {
            return Class::Write;
        }
        let (tables, ctes) = (self.tables(), self.common_tables());
        let is_catalogue = |table: &String| {
            let schema = table.split_once('.').map(|(schema, _)| schema);
            matches!(schema, Some("pg_catalog" | "information_schema"))
                || schema.is_none() && (table.starts_with("pg_") || ctes.contains(table))
        };
        let is_clock = (0..self.tokens.len()).any(|at| is_in(CLOCKS, &self.word(at)));
        if tables.is_empty() {
            let is_constant = functions.iter().all(|it| is_in(CONSTANT, it));
            if is_constant && !is_clock {
                return Class::Private;
            }
        } else if tables.iter().all(is_catalogue) {
            return Class::Private;
        }
        let is_harmless = |it: &String| is_in(HARMLESS, it) || it.starts_with("pg_get_");
        let is_known = |it: &String| is_harmless(it) || ctes.contains(it);
        if functions.iter().all(is_known) { Class::Read } else { Class::Write }
    }

    /// Whether it may name one of [`NEVER_PRIVATE`]. A table such as `accounts_status` does not.
    fn reaches_out(&self) -> bool {
        let text = self.text.to_ascii_lowercase();
        let goes_on = |rest: &str| rest.starts_with(|it: char| it.is_ascii_alphabetic());
        NEVER_PRIVATE.iter().any(|part| {
            text.split(part).skip(1).any(|rest| part.ends_with(['_', '"']) || !goes_on(rest))
        })
    }

    /// Names that `WITH` gives to queries.
    fn common_tables(&self) -> Vec<String> {
        let mut names = Vec::new();
        for at in 0..self.tokens.len() {
            let next = if self.word(at + 1).ends_with("materialized") { at + 2 } else { at + 1 };
            let next = if self.word(at + 1) == "not" { at + 3 } else { next };
            if at == 0 || self.word(at) != "as" || !self.is(next, b'(') {
                continue;
            }
            // A list of columns may stand between.
            let mut name = at - 1;
            if self.is(name, b')') {
                while name > 0 && !self.is(name, b'(') {
                    name -= 1;
                }
                name = name.saturating_sub(1);
            }
            names.push(self.name(name));
        }
        names
    }

    /// The tables that it reads.
    fn tables(&self) -> Vec<String> {
        let mut tables = Vec::new();
        // For each open parenthesis: whether tables are listed, and whether one comes next.
        let mut open = vec![(false, false)];
        let mut at = 0;
        while at < self.tokens.len() {
            let word = self.word(at);
            let last = open.len() - 1;
            let (is_listing, is_next) = open[last];
            let is_name = matches!(self.tokens[at].kind, Kind::Word | Kind::Name);
            if self.is(at, b'(') {
                open.push((is_next, is_next));
                open[last].1 = false;
            } else if self.is(at, b')') {
                open.truncate(last.max(1));
            } else if matches!(word.as_str(), "from" | "join") {
                open[last] = (true, true);
            } else if self.is(at, b',') {
                open[last].1 = is_listing;
            } else if is_in(AFTER_TABLES, &word) {
                open[last] = (false, false);
            } else if is_next && is_name && !matches!(word.as_str(), "only" | "lateral") {
                let mut name = self.name(at);
                while self.is(at + 1, b'.') {
                    at += 2;
                    name = format!("{name}.{}", self.name(at));
                }
                if !self.is(at + 1, b'(') {
                    tables.push(name);
                }
                open[last].1 = false;
            }
            at += 1;
        }
        tables
    }
}

#[cfg(test)]
mod tests;

//! Extracts what the gate has to know about a text before PostgreSQL runs it.
//!
//! This is not a parser: it matches statements against a strict list of forms. The gate uses the
//! result to choose where a text runs, and to find the names that differ between instances.
//! Anything not on the list is [`SqlForm::Other`], and runs unchanged once f + 1 instances have
//! voted for it.

pub(super) mod catalog;
pub(super) mod class;
pub(super) mod lexer;

use self::lexer::{Token, TokenKind, is_in_word, tokenize, without_dollar_tags};
use super::wire::Value;
use std::{collections::BTreeSet, ops::Range};

/// The setting that names the request for the following statements.
pub(crate) const SESSION: &str = "quorate.session";

/// How a comment names the request: directly, or by the trace id that tracing libraries write.
const COMMENT_MARKERS: [(&str, char); 2] = [("quorate.session='", '\''), ("traceparent='00-", '-')];

/// The reason for refusing a `LISTEN` inside code.
pub(crate) const HIDDEN_LISTEN: &str = "LISTEN inside a function or DO: send it as a statement";

/// PostgreSQL truncates names to this many bytes.
const NAME_BYTES_MAX: usize = 63;

/// How many custom settings one text may name.
const CUSTOM_MAX: usize = 100;

/// The form of a statement.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SqlForm {
    Begin,
    Commit,
    Rollback,
    /// `SAVEPOINT`, `RELEASE` or `ROLLBACK TO`.
    Savepoint,
    /// It changes only the state of its connection, such as `SET`, `DISCARD` or `LISTEN`.
    Session,
    Show,
    /// A query without `INTO`, row locks or writes. Its functions may still change something.
    Query,
    /// `DECLARE` over such a query, `FETCH`, `MOVE` or `CLOSE`.
    Cursor,
    /// `INSERT`, `UPDATE`, `DELETE`, `MERGE`, `NOTIFY`, or a query that locks rows.
    Write,
    Copy,
    Other,
    /// The gate cannot split the text reliably, so it may contain any statements.
    Ambiguous,
}

/// The forms that may write even if all their functions are harmless.
pub(crate) const WRITING_FORMS: &[SqlForm] =
    &[SqlForm::Write, SqlForm::Copy, SqlForm::Other, SqlForm::Ambiguous];

/// The effect that the gate has to track once PostgreSQL has completed a statement.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Effect {
    None,
    Listen(String),
    /// `None` means all, here and in the next two variants.
    Unlisten(Option<String>),
    Deallocate(Option<String>),
    Close(Option<String>),
    DiscardAll,
    DiscardSequences,
    Savepoint(String),
    Release(String),
    RollbackTo(String),
}

#[derive(Clone, Debug)]
pub(crate) struct Statement {
    pub(crate) form: SqlForm,
    pub(crate) effect: Effect,
}

impl Statement {
    /// Whether PostgreSQL may execute it in a failed transaction.
    pub(crate) fn may_end_failure(&self) -> bool {
        matches!(self.form, SqlForm::Commit | SqlForm::Rollback | SqlForm::Ambiguous)
            || self.form == SqlForm::Savepoint
                && !matches!(self.effect, Effect::Savepoint(_) | Effect::Release(_))
    }
}

/// The kind of object that a name refers to. Cursors and portals share a namespace.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Namespace {
    Savepoint,
    Portal,
    Statement,
}

/// The name of a savepoint, cursor or prepared statement, which each instance chooses for itself.
#[derive(Clone, Debug)]
pub(crate) struct LocalName {
    pub(crate) space: Namespace,
    pub(crate) name: String,
    pub(crate) span: Range<usize>,
    /// Whether the statement creates it.
    pub(crate) is_new: bool,
    /// Whether it outlives its transaction.
    pub(crate) outlives_transaction: bool,
}

/// An argument of `set_config`.
#[derive(Clone, Debug)]
enum Argument {
    Text(String),
    /// The index of a parameter, from 0.
    Bound(usize),
}

/// The text of one message, and the facts that the gate extracted from it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Script {
    pub(crate) text: String,
    /// The range of the text without the comments, blanks and semicolons around it.
    pub(crate) core: Range<usize>,
    pub(crate) statements: Vec<Statement>,
    pub(crate) names: Vec<LocalName>,
    /// All keywords and names.
    pub(crate) words: BTreeSet<String>,
    /// The names before a parenthesis.
    pub(crate) calls: BTreeSet<String>,
    /// The names after a dot: `a.f` can call `f(a)`.
    pub(crate) fields: BTreeSet<String>,
    /// The characters of all operators, in their order.
    pub(crate) operators: String,
    /// Whether it may change a setting.
    pub(crate) sets: bool,
    /// Whether it may give a setting a value other than its default.
    pub(crate) assigns: bool,
    /// Whether it may change a setting whose name it computes, or whose value no query shows.
    pub(crate) sets_unknown: bool,
    /// Whether it sets the modes of a transaction.
    pub(crate) sets_modes: bool,
    pub(crate) only_names_request: bool,
    /// The reason why the gate refuses it.
    pub(crate) refused: Option<&'static str>,
    comment_request: Option<String>,
    /// The settings that it names, with their values if those are literals or parameters.
    settings: Vec<(Argument, Option<Argument>)>,
}

impl Script {
    pub(crate) fn parse(text: &str) -> Self {
        let (comments, code): (Vec<_>, Vec<_>) =
            tokenize(text).into_iter().partition(|it| it.kind == TokenKind::Comment);
        let mut script = Self { text: text.to_owned(), ..Self::default() };
        script.comment_request =
            comments.iter().find_map(|it| request_in_comment(&text[it.start..it.end]));
        let is_semicolon = |it: &Token| it.kind == TokenKind::Symbol(b';');
        let mut inner = code.iter().filter(|it| !is_semicolon(it));
        if let Some(first) = inner.next() {
            script.core = first.start..inner.next_back().unwrap_or(first).end;
        }
        let all = TokenReader { text, tokens: &code };
        all.collect_words(&mut script);
        // The body of a function or of a rule holds semicolons that end no statement.
        let nests = script.has(&["create"]) && script.has(&["atomic", "rule"]);
        if nests || code.last().is_some_and(|it| it.kind == TokenKind::Ambiguous) {
            all.read_ambiguous(&mut script);
        } else {
            for tokens in code.split(is_semicolon).filter(|it| !it.is_empty()) {
                let statement = TokenReader { text, tokens }.statement(&mut script);
                script.statements.push(statement);
            }
        }
        script.sets_unknown |= script.has_code() && computes_setting(text);
        script.only_names_request &= script.statements.len() == 1;
        if script.calls.contains("pg_listening_channels") {
            script.refused = Some("pg_listening_channels(): another connection listens for yours");
        }
        if script.has(&["do"]) && script.has_code() && listens(text) {
            script.refused = Some(HIDDEN_LISTEN);
        }
        script
    }

    pub(crate) fn has(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.words.contains(*word))
    }

    pub(crate) fn has_form(&self, forms: &[SqlForm]) -> bool {
        self.statements.iter().any(|it| forms.contains(&it.form))
    }

    /// Whether it may contain statements that the gate does not see.
    pub(crate) fn has_code(&self) -> bool {
        self.has(&["do"]) && self.has_form(&[SqlForm::Other])
            || self.has_form(&[SqlForm::Ambiguous])
    }

    /// Whether it may read a table.
    pub(crate) fn reads_tables(&self) -> bool {
        self.has_form(&[SqlForm::Cursor])
            || self.has_form(&[SqlForm::Query]) && self.has(&["from", "table"])
    }

    /// Returns the request that it names. An empty name ends the current request.
    pub(crate) fn request(&self, values: &[Value]) -> Option<String> {
        let is_ours =
            |name: &Argument| name.text(values).is_some_and(|it| it.eq_ignore_ascii_case(SESSION));
        let set = self.settings.iter().rev().find(|it| is_ours(&it.0));
        set.and_then(|it| it.1.as_ref()?.text(values)).or_else(|| self.comment_request.clone())
    }

    /// Whether it does nothing but name the request, with these values.
    pub(crate) fn only_names_the_request(&self, values: &[Value]) -> bool {
        let name = self.settings.first().and_then(|it| it.0.text(values));
        self.only_names_request && name.is_some_and(|it| it.eq_ignore_ascii_case(SESSION))
    }

    /// Returns the custom settings that it may change. `pg_settings` does not list those.
    pub(crate) fn custom_settings(&self, values: &[Value]) -> Vec<String> {
        let mut names: Vec<_> = self.settings.iter().filter_map(|it| it.0.text(values)).collect();
        if self.has_code() {
            let is_in_name = |it: char| it == '.' || !it.is_ascii() || is_in_word(it as u8);
            names.extend(self.text.split(|it| !is_in_name(it)).map(str::to_owned));
        }
        let names = names.iter().map(|it| it.to_ascii_lowercase());
        names.filter(|it| it.contains('.') && it != SESSION).take(CUSTOM_MAX).collect()
    }

    /// Returns the text without the parts that may differ between instances.
    pub(crate) fn shape(&self) -> String {
        let (mut shape, mut offset) = (String::new(), self.core.start);
        for name in &self.names {
            shape.push_str(&without_dollar_tags(&self.text[offset..name.span.start]));
            shape.push('\0');
            offset = name.span.end;
        }
        shape + &without_dollar_tags(&self.text[offset..self.core.end])
    }
}

impl Argument {
    fn text(&self, values: &[Value]) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Bound(index) => {
                let bytes = values.get(*index)?.bytes.as_deref().unwrap_or_default();
                Some(String::from_utf8_lossy(bytes).into_owned())
            }
        }
    }
}

/// Whether code may change a setting whose name is not written in it.
fn computes_setting(code: &str) -> bool {
    let code = code.to_ascii_lowercase().replace(char::is_whitespace, "");
    let is_literal = |rest: &str| {
        let name = rest.trim_start_matches('\'');
        let after = name.trim_start_matches(|it: char| it.is_alphanumeric() || "_.".contains(it));
        rest.starts_with('\'') && after.trim_start_matches('\'').starts_with(',')
    };
    ["execute'set", "executeformat('set"].iter().any(|it| code.contains(it))
        || !code.split("set_config(").skip(1).all(is_literal)
}

/// Whether code has a `LISTEN` statement.
fn listens(code: &str) -> bool {
    let code = code.to_ascii_lowercase();
    let starts = [";", "begin", "then", "else", "loop", "execute '"];
    let mut before = code.match_indices("listen ").map(|(index, _)| code[..index].trim_end());
    before.any(|text| starts.iter().any(|it| text.ends_with(it)))
}

fn request_in_comment(comment: &str) -> Option<String> {
    let find = |(mark, end): &(&str, char)| comment.split_once(mark)?.1.split(*end).next();
    COMMENT_MARKERS.iter().find_map(find).map(str::to_owned)
}

/// Truncates a name as PostgreSQL does.
pub(crate) fn truncate_name(name: &str) -> &str {
    let end = (0..=NAME_BYTES_MAX).rev().find(|&index| name.is_char_boundary(index));
    &name[..end.unwrap_or(0)]
}

/// Tokens without comments.
struct TokenReader<'a> {
    text: &'a str,
    tokens: &'a [Token],
}

impl TokenReader<'_> {
    fn kind(&self, index: usize) -> Option<TokenKind> {
        self.tokens.get(index).map(|it| it.kind)
    }

    fn text_at(&self, index: usize) -> &str {
        self.tokens.get(index).map_or("", |it| &self.text[it.start..it.end])
    }

    /// Whether the token at `index` is this keyword or symbol.
    fn is(&self, index: usize, word: &str) -> bool {
        self.text_at(index).eq_ignore_ascii_case(word)
    }

    fn find(&self, word: &str) -> Option<usize> {
        (0..self.tokens.len()).find(|&index| self.is(index, word))
    }

    fn has(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.find(word).is_some())
    }

    fn name(&self, index: usize) -> Option<String> {
        let text = self.text_at(index);
        let name = match self.kind(index)? {
            TokenKind::Word => text.to_ascii_lowercase(),
            TokenKind::QuotedName if text.len() > 2 => {
                text[1..text.len() - 1].replace("\"\"", "\"")
            }
            _ => return None,
        };
        Some(truncate_name(&name).to_owned())
    }

    /// Reads a parameter, or a string literal without escapes.
    fn argument(&self, index: usize) -> Option<Argument> {
        let text = self.text_at(index);
        if self.kind(index)? == TokenKind::Parameter {
            return Some(Argument::Bound(text[1..].parse::<usize>().ok()?.checked_sub(1)?));
        }
        let inner = text.strip_prefix('\'')?.strip_suffix('\'')?;
        (!inner.contains(['\\', '\''])).then(|| Argument::Text(inner.to_owned()))
    }

    fn collect_words(&self, script: &mut Script) {
        for index in 0..self.tokens.len() {
            if let Some(TokenKind::Symbol(mark)) = self.kind(index)
                && !b"(),;.[]".contains(&mark)
            {
                script.operators.push(char::from(mark));
            }
            let Some(name) = self.name(index) else { continue };
            if self.is(index + 1, "(") {
                script.calls.insert(name.clone());
            } else if index > 0 && self.is(index - 1, ".") {
                script.fields.insert(name.clone());
            }
            if name == "set_config" {
                self.set_config(index, script);
            }
            script.words.insert(name);
        }
    }

    fn set_config(&self, index: usize, script: &mut Script) {
        (script.sets, script.assigns) = (true, true);
        let comma =
            index + if self.is(index + 3, ":") && self.is(index + 5, "text") { 6 } else { 3 };
        let is_plain = self.is(index + 1, "(") && self.is(comma, ",");
        let has_room = script.settings.len() != CUSTOM_MAX;
        let Some(name) = self.argument(index + 2).filter(|_| is_plain && has_room) else {
            script.sets_unknown = true;
            return;
        };
        let value = self.argument(comma + 1).filter(|_| !self.is(comma + 2, "|"));
        let is_first = self.is(0, "select") && matches!(index, 1 | 3);
        script.only_names_request = is_first && value.is_some() && self.tokens.len() <= comma + 11;
        script.sets_unknown |= matches!(&name, Argument::Text(name) if is_seed(name));
        script.settings.push((name, value));
    }

    fn read_ambiguous(&self, script: &mut Script) {
        let is_one = !self.text.trim_end().trim_end_matches(';').contains(';');
        let lower = self.text.to_ascii_lowercase();
        let is_plain = !lower.contains("set_config") && !lower.contains("into");
        let is_dml = ["update", "delete", "select"].iter().any(|it| self.is(0, it)) && is_plain;
        let form = match is_one {
            true if self.is(0, "copy") => SqlForm::Copy,
            true if is_dml || self.is(0, "insert") => SqlForm::Write,
            _ => SqlForm::Ambiguous,
        };
        let modes = ["isolation", "write", "deferrable", "snapshot", "transaction_"];
        script.sets_modes |=
            form == SqlForm::Ambiguous && modes.iter().any(|it| lower.contains(it));
        // The words after the ambiguous token are unknown, so any function may be called.
        script.calls.insert(String::new());
        script.statements.push(Statement { form, effect: Effect::None });
    }

    /// Records a name that differs between instances, unless the token is a keyword here.
    fn record_name(
        &self,
        index: usize,
        space: Namespace,
        is_new: bool,
        script: &mut Script,
    ) -> Option<String> {
        const KEYWORDS: [&str; 12] = [
            "all", "from", "in", "to", "for", "with", "select", "as", "end", "table", "user", "not",
        ];
        let name =
            self.name(index).filter(|_| !KEYWORDS.iter().any(|word| self.is(index, word)))?;
        let token = self.tokens.get(index)?;
        let holds = self.has(&["hold"]) && !self.has(&["without"]);
        let outlives_transaction =
            space == Namespace::Statement || space == Namespace::Portal && holds;
        let span = token.start..token.end;
        let local = LocalName { space, name: name.clone(), span, is_new, outlives_transaction };
        script.names.push(local);
        Some(name)
    }

    fn statement(&self, script: &mut Script) -> Statement {
        use SqlForm::{Cursor, Savepoint, Session};
        let last = self.tokens.len() - 1;
        let first = self.text_at(0).to_ascii_lowercase();
        let mut name = |index, space, is_new| self.record_name(index, space, is_new, script);
        let (form, effect) = match first.as_str() {
            "savepoint" => (Savepoint, name(1, Namespace::Savepoint, true).map(Effect::Savepoint)),
            "release" if last > 0 => {
                (Savepoint, name(last, Namespace::Savepoint, false).map(Effect::Release))
            }
            "rollback" if self.has(&["to"]) => {
                (Savepoint, name(last, Namespace::Savepoint, false).map(Effect::RollbackTo))
            }
            "close" if self.is(1, "all") => (Session, Some(Effect::Close(None))),
            "close" => (Cursor, name(1, Namespace::Portal, false).map(Some).map(Effect::Close)),
            "deallocate" if last > 0 => {
                (Session, Some(Effect::Deallocate(name(last, Namespace::Statement, false))))
            }
            "listen" => (Session, self.name(1).map(Effect::Listen)),
            "unlisten" => (Session, Some(Effect::Unlisten(self.name(1)))),
            "discard" if self.is(1, "all") => (Session, Some(Effect::DiscardAll)),
            "discard" => (Session, self.is(1, "sequences").then_some(Effect::DiscardSequences)),
            _ => (self.form(&first, script), None),
        };
        script.sets |= effect == Some(Effect::DiscardAll);
        Statement { form, effect: effect.unwrap_or(Effect::None) }
    }

    fn form(&self, first: &str, script: &mut Script) -> SqlForm {
        let last = self.tokens.len() - 1;
        let is_two_phase = matches!(first, "commit" | "rollback") && self.is(1, "prepared")
            || first == "prepare" && self.is(1, "transaction") && last == 2;
        if is_two_phase {
            script.refused = Some("two-phase commits: the audit log cannot record their outcome");
            return SqlForm::Other;
        }
        match first {
            "begin" | "start" => {
                script.sets_modes |= self.has(&["isolation", "read", "deferrable"]);
                SqlForm::Begin
            }
            "commit" | "end" => SqlForm::Commit,
            "rollback" | "abort" => SqlForm::Rollback,
            "set" | "reset" => self.set(script),
            "show" => SqlForm::Show,
            "select" | "with" | "values" | "table" | "(" => self.query(script),
            "insert" | "update" | "delete" | "merge" | "notify" => self.write(script),
            "copy" => SqlForm::Copy,
            "declare" => {
                self.record_name(1, Namespace::Portal, true, script);
                let query = self.find("for").map_or(&[][..], |index| &self.tokens[index + 1..]);
                let query = TokenReader { text: self.text, tokens: query };
                if query.changes() { SqlForm::Other } else { SqlForm::Cursor }
            }
            "fetch" | "move" if last > 0 => {
                self.record_name(last, Namespace::Portal, false, script);
                SqlForm::Cursor
            }
            "prepare" => {
                self.record_name(1, Namespace::Statement, true, script);
                SqlForm::Other
            }
            "execute" | "explain" | "create" => {
                if let Some(index) = self.find_execute() {
                    self.record_name(index + 1, Namespace::Statement, false, script);
                }
                SqlForm::Other
            }
            _ => SqlForm::Other,
        }
    }

    /// Finds `EXECUTE` where a statement can begin. Anywhere else, it is an ordinary name.
    fn find_execute(&self) -> Option<usize> {
        let mut depth = 0_usize;
        let outer = (0..self.tokens.len()).filter(|&index| {
            depth += usize::from(self.is(index, "("));
            let is_outer = depth == 0;
            depth = depth.saturating_sub(usize::from(self.is(index, ")")));
            is_outer
        });
        let explains = ["explain", "analyze", "analyse", "verbose"];
        let mut outer = outer.skip_while(|&index| explains.iter().any(|it| self.is(index, it)));
        let mut start = outer.next()?;
        if self.is(start, "create") {
            outer.by_ref().take(3).find(|&index| self.is(index, "table"))?;
            start = outer.find(|&index| self.is(index, "as"))? + 1;
        }
        self.is(start, "execute").then_some(start)
    }

    fn changes(&self) -> bool {
        let locks = (1..self.tokens.len()).any(|index| {
            self.is(index, "share") && (self.is(index - 1, "for") || self.is(index - 1, "key"))
        });
        locks || self.has(&["into", "insert", "update", "delete", "merge"])
    }

    fn query(&self, script: &mut Script) -> SqlForm {
        if self.has(&["into"]) && !self.has(&["insert", "merge"]) {
            return SqlForm::Other;
        }
        if self.changes() { self.write(script) } else { SqlForm::Query }
    }

    fn write(&self, script: &mut Script) -> SqlForm {
        let current = (0..self.tokens.len()).find(|&index| {
            self.is(index, "where") && self.is(index + 1, "current") && self.is(index + 2, "of")
        });
        if let Some(index) = current {
            self.record_name(index + 3, Namespace::Portal, false, script);
        }
        SqlForm::Write
    }

    fn set(&self, script: &mut Script) -> SqlForm {
        script.sets = true;
        // The `RESET` of a custom setting defines its name.
        script.assigns |= !(self.is(0, "reset") && self.is(1, "all"));
        script.sets_modes |= self.text_at(1).to_ascii_lowercase().starts_with("transaction")
            || self.text_at(2).to_ascii_lowercase().starts_with("transaction");
        let has_scope = (self.is(1, "session") || self.is(1, "local")) && !self.is(2, ".");
        let mut index = 1 + usize::from(has_scope);
        let mut name = self.name(index).unwrap_or_default();
        while self.is(index + 1, ".") {
            index += 2;
            name = format!("{name}.{}", self.name(index).unwrap_or_default());
        }
        let is_reset = self.is(0, "reset") || self.is(index + 2, "default");
        let value = match self.name(index + 2) {
            _ if is_reset => Some(Argument::Text(String::new())),
            Some(word) => Some(Argument::Text(word)),
            None => self.argument(index + 2),
        };
        script.only_names_request = value.is_some() && self.tokens.len() <= index + 3;
        script.sets_unknown |= script.settings.len() == CUSTOM_MAX || is_seed(&name);
        if !script.sets_unknown {
            script.settings.push((Argument::Text(name), value));
        }
        SqlForm::Session
    }
}

fn is_seed(setting: &str) -> bool {
    setting.eq_ignore_ascii_case("seed")
}

#[cfg(test)]
mod tests;

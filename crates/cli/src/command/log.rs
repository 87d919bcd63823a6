//! `quorate log`: finds out who did what, and when.

mod closing;
mod prove;
mod rows;
mod show;
mod source;

use crate::{Console, Exit, Failure};
use quorate_audit::{
    finding::AuditError,
    search::{Match, Search},
};
use quorate_node::record::{Filter, Needle, PathPattern, StatusPattern};
use quorate_system::text::{first_moment, last_moment};
use quorate_types::UnixMillis;
use rows::RowFormat;
use source::SourceArguments;
use std::ops::{ControlFlow, Range};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate log --config replica/quorate.toml --last 20\n  \
    quorate log --since 2027-01-09 --path '/handovers*' --grep C1\n  \
    quorate log --policy policy.txt --user acme.ana --csv archive\n  \
    quorate log --events\n  \
    quorate log show 4711\n  \
    quorate log prove 4711 --out handover.html\n\n\
    Reads a data folder, a backup or an archive. The replica may be running. All conditions must\n\
    hold. Each printed entry is checked against the head that a quorum has certified, and a\n\
    closing note says what was searched, and what is missing. Damage gives the exit code 3.")]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Log {
    #[command(subcommand)]
    command: Option<LogCommand>,
    #[command(flatten)]
    source: SourceArguments,
    /// The earliest time, such as 2027-01-09 or 2027-01-09T14:30. It is UTC without an offset
    #[arg(long, value_name = "TIME", value_parser = first_moment)]
    since: Option<UnixMillis>,
    /// The latest time. A date includes its whole day
    #[arg(long, value_name = "TIME", value_parser = last_moment)]
    until: Option<UnixMillis>,
    /// The entries from A to B, both included. Either may be left out
    #[arg(long, value_name = "A..B", value_parser = parse_entries)]
    entries: Option<Range<u64>>,
    /// The request's method
    #[arg(long)]
    method: Option<String>,
    /// The whole path as it was sent, in which * stands for any text
    #[arg(long)]
    path: Option<PathPattern>,
    /// The response's status, such as 404 or 5xx
    #[arg(long)]
    status: Option<StatusPattern>,
    /// The organisation that has signed, or at least eight characters of its key
    #[arg(long, value_name = "NAME")]
    signer: Option<String>,
    /// The person for whom it has signed, such as acme.ana, or ana of any organisation
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// A text in the query or in one of the bodies, as it was sent
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    grep: Option<String>,
    /// Let --grep ignore the letter case
    #[arg(short, long, requires = "grep")]
    ignore_case: bool,
    /// Print only the last N matches
    #[arg(long, value_name = "N")]
    last: Option<usize>,
    /// List only what the members have done, such as votes and deployments
    #[arg(long)]
    events: bool,
    /// Also list ticks, probes, polls of the outbox, and the entries whose requests are no longer
    /// here
    #[arg(long, conflicts_with = "events")]
    all: bool,
    /// Also check the entries that do not match, so that no match can be hidden
    #[arg(long)]
    verify: bool,
    /// Print the rows for a spreadsheet
    #[arg(long)]
    csv: bool,
}

#[derive(clap::Subcommand)]
enum LogCommand {
    /// Print one entry's time, signer, request and response
    Show(show::Show),
    /// Write a file that proves one request, and verifies itself in any browser
    Prove(prove::Prove),
}

fn parse_entries(text: &str) -> Result<Range<u64>, &'static str> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let parse = |text: &str, default| if text.is_empty() { Ok(default) } else { text.parse() };
    match (parse(first, 0), parse(last, u64::MAX)) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..last.saturating_add(1)),
        _ => Err("expected an entry, or a range such as 100..200"),
    }
}

impl Log {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match &self.command {
            Some(LogCommand::Show(show)) => show.run(console),
            Some(LogCommand::Prove(prove)) => prove.run(console),
            None => self.list(console),
        }
    }

    fn list(&self, console: &Console) -> Result<Exit, Failure> {
        let format = match (self.csv, console.is_json()) {
            (true, true) => return Err(Failure::usage("arguments", "choose --csv or JSON")),
            (true, false) => RowFormat::Csv,
            (false, true) => RowFormat::Json,
            (false, false) => RowFormat::Text,
        };
        let filter = self.filter()?;
        let (mut source, known) = self.source.open()?;
        let maker = known.maker(self.source.reveal);
        let search = Search {
            policies: &known.policies,
            maker: &maker,
            filter: &filter,
            entries: self.entries.clone().unwrap_or(0..u64::MAX),
            last: self.last,
            checks_all: self.verify,
            keeps_exchanges: false,
        };
        console.bytes(format.heading().as_bytes());
        let print = |matches: Vec<Match>| {
            if !matches.is_empty() {
                let lines = matches.iter().map(|found| format.line(&found.row));
                console.bytes(String::from_iter(lines).as_bytes());
            }
            if console.is_closed() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let covered = search.run(&mut source, print).map_err(AuditError::failure)?;
        closing::print(console, &search, &covered, self.source.reveal);
        Ok(Exit::Done)
    }

    fn filter(&self) -> Result<Filter, Failure> {
        if self.since.zip(self.until).is_some_and(|(since, until)| since > until) {
            return Err(Failure::usage("arguments", "--since lies after --until"));
        }
        let needle = |text: &String| {
            let needle = Needle::new(text, self.ignore_case);
            needle.ok_or_else(|| Failure::usage("arguments", "the text of --grep is too long"))
        };
        Ok(Filter {
            since: self.since,
            until: self.until,
            method: self.method.clone(),
            path: self.path.clone(),
            status: self.status.clone(),
            signer: self.signer.clone(),
            user: self.user.clone(),
            text: self.grep.as_ref().map(needle).transpose()?,
            only_events: self.events,
            with_routine: self.all,
        })
    }
}

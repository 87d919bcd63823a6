//! `quorate log show`: prints one entry.

use super::{closing, source::SourceArguments};
use crate::{
    Console, Exit, Failure,
    exchange_text::{HEADERS_AS_SENT, exchange_text},
};
use quorate_audit::{
    finding::AuditError,
    search::{Match, Search},
};
use quorate_node::record::{Filter, Row, RowKind, masked};
use quorate_system::text::{utc, visible};
use quorate_types::Exchange;
use std::ops::ControlFlow;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate log show 4711 --config replica/quorate.toml\n  \
    quorate log show 4711 --policy policy.txt --reveal archive")]
pub(super) struct Show {
    /// The entry's number
    entry: u64,
    #[command(flatten)]
    source: SourceArguments,
}

impl Show {
    pub(super) fn run(&self, console: &Console) -> Result<Exit, Failure> {
        let reveals = self.source.reveal;
        let (mut source, known) = self.source.open()?;
        let search = Search {
            policies: &known.policies,
            maker: &known.maker(reveals),
            filter: &Filter { with_routine: true, ..Filter::default() },
            entries: self.entry..self.entry.saturating_add(1),
            last: None,
            checks_all: true,
            keeps_exchanges: true,
        };
        let mut found = Vec::new();
        let keep = |matches| {
            found = matches;
            ControlFlow::Continue(())
        };
        let covered = search.run(&mut source, keep).map_err(AuditError::failure)?;
        let Some(Match { row, exchange }) = found.pop() else {
            let (first, last) = (covered.stored.start, covered.stored.end - 1);
            let message = format!("this log has the certified entries {first} to {last}");
            return Err(Failure::usage("arguments", message));
        };
        let exchange = exchange.map(|it| if reveals { it } else { masked(&it) });
        if console.is_json() {
            let mut json = row.json_with(exchange.as_ref());
            json["search"] = closing::json(&search, &covered, reveals);
            console.json(&json);
        } else {
            console.line(text_of(&row, exchange.as_ref()).trim_end());
            closing::print(console, &search, &covered, reveals);
        }
        if row.signer.is_some_and(|signer| signer.person.is_some()) {
            console.note(format_args!("note: {HEADERS_AS_SENT}"));
        }
        Ok(Exit::Done)
    }
}

fn text_of(row: &Row, exchange: Option<&Exchange>) -> String {
    let mut lines =
        vec![format!("entry     {}", row.index), format!("time      {}", utc(row.time))];
    if let Some(signer) = &row.signer {
        lines.extend(signer.person.iter().map(|person| format!("person    {person}")));
        let name = signer.organisation.as_ref().map(|name| format!("{name}, "));
        lines.push(format!("signer    {}key {}", name.unwrap_or_default(), signer.key));
    }
    lines.extend(match &row.kind {
        RowKind::Request { mark, .. } => mark.map(|mark| format!("response  {}", mark.words())),
        RowKind::Event(words) => Some(format!("event     {}", visible(words, ""))),
        RowKind::Routine(words) => Some(format!("holds     {words}")),
    });
    lines.extend(exchange.map(exchange_text));
    lines.join("\n")
}

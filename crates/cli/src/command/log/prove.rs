//! `quorate log prove`: writes the proof of one exchange into a web page.

use super::source::SourceArguments;
use crate::{
    Console, Exit, Failure,
    exchange_text::{facts_json, facts_text, note_limits},
};
use quorate_audit::finding::AuditError;
use quorate_gateway::codes::PROOF_DISCLOSES;
use quorate_node::record::ProofPage;
use quorate_system::{files::write_private, text::visible};
use quorate_types::Refusal;
use std::path::PathBuf;

const DISCLOSES: &str = "the file discloses both whole bodies, and every covered or signed header, \
    such as the idempotency key; no erasure reaches it";

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate log prove 4711 --out handover.html --config replica/quorate.toml\n  \
    quorate log prove 4711 --out handover.html --policy policy.txt archive\n\n\
    The reader opens the file in a browser, or checks it with `quorate verify`. A proof cannot be\n\
    masked, so one with a password, a cookie or a token needs --reveal.")]
pub(super) struct Prove {
    /// The entry's number
    entry: u64,
    /// The new file to write, a web page
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    source: SourceArguments,
}

impl Prove {
    pub(super) fn run(&self, console: &Console) -> Result<Exit, Failure> {
        if self.out.symlink_metadata().is_ok() {
            let message = format!("{} exists; name a new file", self.out.display());
            return Err(Failure::usage("arguments", message));
        }
        let (mut source, known) = self.source.open()?;
        let inclusion =
            source.inclusion(&known.policies, self.entry).map_err(AuditError::failure)?;
        let inclusion = inclusion.ok_or_else(|| {
            Failure::usage("arguments", format!("this log has no certified entry {}", self.entry))
        })?;
        let page = inclusion.page(&known.policies, &known.organisations, self.source.reveal);
        let ProofPage { html, proven } = page.map_err(|refusal| self.failure(&refusal))?;
        write_private(&self.out, html).map_err(|error| Failure::file(&self.out, &error))?;
        let mut json = facts_json(&proven);
        json["file"] = self.out.display().to_string().into();
        let text = format!("wrote {}\n{}", self.out.display(), facts_text(&proven));
        console.result(&json, text);
        if !console.is_json() {
            console.note(format_args!("note: {DISCLOSES}"));
        }
        note_limits(console, &proven);
        Ok(Exit::Done)
    }

    fn failure(&self, Refusal { status, code, detail, .. }: &Refusal) -> Failure {
        let message = format!("entry {}: {}", self.entry, visible(detail, ""));
        match status {
            _ if *code == PROOF_DISCLOSES.name => Failure::usage(*code, message)
                .hint("if those are no longer valid, or the reader may have them, pass --reveal"),
            500.. => Failure::not_verified(*code, message),
            _ => Failure::failed(*code, message),
        }
    }
}

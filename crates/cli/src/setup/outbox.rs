//! `--outbox` and `--destination`.

use crate::Failure;
use quorate_config::{
    Config, DestinationKind, DestinationTable, DestinationTables, init::ProgramSpec,
};
use quorate_proof::call::DestinationUrl;

#[derive(clap::Args)]
pub(crate) struct OutboxArguments {
    /// Deliver the calls in the service's outbox, and wake it for its timers. See
    /// docs/guide/outside-calls.md
    #[arg(long)]
    outbox: bool,
    #[command(flatten)]
    destinations: DestinationArguments,
}

#[derive(clap::Args)]
pub(crate) struct DestinationArguments {
    /// A service that may be called. KIND is `single` (one replica sends each call) or `confirmed`
    /// (f+1 do). Append `,no-proof` to omit Call-Proof
    #[arg(long, num_args = 3, value_names = ["NAME", "URL", "KIND"])]
    destination: Vec<String>,
}

impl OutboxArguments {
    pub(crate) fn tables(&self) -> Result<Option<DestinationTables>, Failure> {
        if !self.outbox && !self.destinations.destination.is_empty() {
            return Err(Failure::usage("arguments", "--destination needs --outbox"));
        }
        self.outbox.then(|| self.destinations.tables()).transpose()
    }

    pub(crate) fn apply_to(&self, program: Option<ProgramSpec>) -> Option<ProgramSpec> {
        program.map(|it| ProgramSpec { has_outbox: self.outbox, ..it })
    }

    /// Whether they name neither a cluster's first destinations nor its current ones.
    pub(crate) fn differ(&self, config: &Config) -> Result<bool, Failure> {
        let (given, files) = (self.tables()?, [config.file(), config.local_file()]);
        Ok(given.is_some() && files.iter().all(|it| it.outbox.destinations != given))
    }
}

impl DestinationArguments {
    pub(crate) fn tables(&self) -> Result<DestinationTables, Failure> {
        let mut tables = DestinationTables::new();
        for [name, url, kind] in self.destination.as_chunks().0 {
            if tables.insert(name.clone(), parse_table(name, url, kind)?).is_some() {
                return Err(invalid(name, "the name is given twice"));
            }
        }
        Ok(tables)
    }
}

fn parse_table(name: &str, url: &str, kind: &str) -> Result<DestinationTable, Failure> {
    let url = url.parse::<DestinationUrl>().map_err(|it| invalid(name, it))?.to_string();
    let (kind, proof) = kind.strip_suffix(",no-proof").map_or((kind, true), |it| (it, false));
    let kind = match &*kind.to_ascii_lowercase() {
        "single" => DestinationKind::Single,
        "confirmed" => DestinationKind::Confirmed,
        _ => return Err(invalid(name, "the kind is single or confirmed")),
    };
    Ok(DestinationTable { url, kind, proof })
}

fn invalid(name: &str, reason: &str) -> Failure {
    Failure::usage("arguments", format!("--destination {name}: {reason}"))
}

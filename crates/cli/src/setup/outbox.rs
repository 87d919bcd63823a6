//! `--outbox` and `--destination`.

use super::compose::fill;
use crate::Failure;
use quorate_config::{
    Config, DestinationKind, DestinationTable, DestinationTables, init::ProgramSetup,
};
use quorate_proof::call::DestinationUrl;

#[derive(clap::Args)]
pub(crate) struct OutboxArguments {
    /// Deliver the calls in the service's outbox, and wake it for its timers. See
    /// docs/tasks/outside-calls.md
    #[arg(long)]
    outbox: bool,
    #[command(flatten)]
    destinations: DestinationArguments,
}

#[derive(clap::Args)]
pub(crate) struct DestinationArguments {
    /// A service that may be called. KIND is `single` (one replica sends each call), `confirmed`
    /// (f+1 do), `policy=FILE` (another Quorate service) or `own` (this one). Append `,no-proof` to
    /// omit Call-Proof. A Quorate service may have several URLs, with commas between them
    #[arg(long, num_args = 3, value_names = ["NAME", "URL", "KIND"])]
    destination: Vec<String>,
}

impl OutboxArguments {
    pub(crate) fn fill_from(&mut self, Self { outbox, destinations }: Self) {
        fill(&mut self.outbox, outbox);
        fill(&mut self.destinations.destination, destinations.destination);
    }

    pub(crate) fn tables(&self) -> Result<Option<DestinationTables>, Failure> {
        if !self.outbox && !self.destinations.destination.is_empty() {
            return Err(Failure::usage("arguments", "--destination needs --outbox"));
        }
        self.outbox.then(|| self.destinations.tables()).transpose()
    }

    pub(crate) fn apply_to(&self, program: Option<ProgramSetup>) -> Option<ProgramSetup> {
        program.map(|it| ProgramSetup { has_outbox: self.outbox, ..it })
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
    let urls = url.split(',').map(|it| it.trim().parse().map(|it: DestinationUrl| it.to_string()));
    let mut gateways = urls.collect::<Result<Vec<_>, _>>().map_err(|it| invalid(name, it))?;
    let (kind, proof) = kind.strip_suffix(",no-proof").map_or((kind, true), |it| (it, false));
    let (kind, path) = kind.split_once('=').map_or((kind, None), |(kind, path)| (kind, Some(path)));
    let kind = match (&*kind.to_ascii_lowercase(), path) {
        ("single", None) => DestinationKind::Single,
        ("confirmed", None) => DestinationKind::Confirmed,
        ("own", None) => DestinationKind::Own,
        ("policy", Some(_)) => DestinationKind::Quorate,
        _ => return Err(invalid(name, "the kind is single, confirmed, policy=FILE or own")),
    };
    let receiver = path.map(|it| crate::trust::read_policy(it.as_ref())).transpose()?;
    let policy = receiver.iter().flat_map(|it| it.text().lines()).map(str::to_owned).collect();
    Ok(DestinationTable { url: gateways.remove(0), kind, proof, policy, gateways })
}

fn invalid(name: &str, reason: &str) -> Failure {
    Failure::usage("arguments", format!("--destination {name}: {reason}"))
}

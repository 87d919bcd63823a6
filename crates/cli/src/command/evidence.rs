//! `quorate evidence`: lists and acknowledges a replica's evidence against other replicas. A client
//! can also use it to create evidence against a sequencer.

mod accuse;

use crate::{Console, Exit, Failure, files::load_config};
use quorate_node::{EvidenceFile, evidence_in};
use serde_json::json;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum Evidence {
    /// Show the evidence in a replica's data folder
    List(List),
    /// Acknowledge evidence: it is kept, but no longer reported as new
    Ack(Ack),
    /// Create evidence against a sequencer from a saved soft response
    Accuse(accuse::Accuse),
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate evidence list --config cluster/r0/quorate.toml\n  \
    quorate verify --policy policy.txt --evidence cluster/r0/data/evidence/r2-wrong-result.json")]
pub(crate) struct List {
    #[command(flatten)]
    source: Source,
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate evidence ack --config cluster/r0/quorate.toml r2\n  \
    quorate evidence ack --config cluster/r0/quorate.toml r2 --charge wrong-result\n\n\
    You can run this while the replica is running. Acknowledge evidence once its cause is\n\
    gone: the accused replica has been fixed, or has left. If it misbehaves again, the\n\
    evidence is reported as new again.")]
pub(crate) struct Ack {
    #[command(flatten)]
    source: Source,
    /// The accused replica, such as r2
    #[arg(value_parser = crate::arguments::parse_replica)]
    replica: u16,
    /// Acknowledge only the evidence with this charge
    #[arg(long)]
    charge: Option<String>,
}

#[derive(clap::Args)]
struct Source {
    /// The quorate.toml of the replica that holds the evidence
    #[arg(long, value_name = "FILE", default_value = "quorate.toml")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

impl Evidence {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Accuse(accuse) => accuse.run(console),
            Self::List(List { source }) => list(&source.evidence()?, console),
            Self::Ack(Ack { source, replica, charge }) => {
                let mut chosen = source.evidence()?;
                chosen.retain(|file| {
                    let charged = charge.as_ref().is_none_or(|charge| file.charge() == charge);
                    file.divergent.id == replica && charged
                });
                acknowledge(replica, chosen, console)
            }
        }
    }
}

impl Source {
    fn evidence(&self) -> Result<Vec<EvidenceFile>, Failure> {
        let data = load_config(&self.config)?.data();
        evidence_in(&data).map_err(|error| Failure::file(&data, &error))
    }
}

fn list(files: &[EvidenceFile], console: &Console) -> Result<Exit, Failure> {
    for file in files {
        show(file, console);
    }
    if files.is_empty() && !console.is_json() {
        console.line("no evidence against any replica");
    }
    Ok(Exit::Done)
}

fn acknowledge(replica: u16, files: Vec<EvidenceFile>, console: &Console) -> Result<Exit, Failure> {
    if files.is_empty() {
        let message = format!("there is no matching evidence against r{replica}");
        return Err(Failure::failed("evidence-none", message)
            .hint("`quorate evidence list` shows all evidence"));
    }
    for mut file in files {
        file.acknowledge().map_err(|error| Failure::file(&file.path, &error))?;
        file.acknowledged = true;
        show(&file, console);
    }
    Ok(Exit::Done)
}

fn show(file: &EvidenceFile, console: &Console) {
    let EvidenceFile { path, divergent, acknowledged } = file;
    let (id, charge) = (divergent.id, file.charge());
    let path = path.to_string_lossy();
    let json = json!({ "id": id, "charge": charge, "acknowledged": acknowledged, "file": path });
    let state = if *acknowledged { "acknowledged" } else { "NEW" };
    console.result(&json, format_args!("r{id:<4} {charge:<16} {state:<13} {path}"));
}

//! `quorate groups size`: the smallest safe size of randomly drawn groups, or the risk of a size.

use crate::{Console, Exit, Failure};
use quorate_groups::size::{Draw, Population};
use quorate_types::{Committee, FaultModel};
use serde::Serialize;
use std::collections::BTreeMap;

const KINDS: [(&str, FaultModel, Draw); 3] = [
    ("ring", FaultModel::Hybrid, Draw::All),
    ("pbft", FaultModel::Bft, Draw::All),
    ("order", FaultModel::Bft, Draw::One),
];

#[derive(clap::Args)]
#[command(
    allow_negative_numbers = true,
    after_help = "Examples:\n  \
    quorate groups size --nodes 1000 --faulty 250 --risk 1e-6\n  \
    quorate groups size --nodes 1000 --faulty 250 --size 100"
)]
pub(crate) struct Size {
    /// The number of nodes from which the groups are drawn
    #[arg(long, value_name = "N")]
    nodes: u32,
    /// How many of them are faulty
    #[arg(long, value_name = "N")]
    faulty: u32,
    /// The acceptable probability that any group has too many faulty members
    #[arg(long, value_name = "P", default_value = "1e-6")]
    risk: f64,
    /// Print the risk of this size instead
    #[arg(long, value_name = "N")]
    size: Option<u16>,
}

#[derive(Serialize)]
struct Row {
    size: usize,
    groups: usize,
    tolerates: usize,
    risk: f64,
    captured_by_choice: usize,
}

impl Size {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let refuse = |message: String| Failure::usage("groups-size", message);
        let nodes =
            Population::new(self.nodes, self.faulty).map_err(|it| refuse(it.to_string()))?;
        if !(self.risk > 0.0 && self.risk < 1.0) {
            return Err(refuse(format!("--risk {}: it must be above 0 and below 1", self.risk)));
        }
        let rows = KINDS.map(|(name, model, draw)| (name, self.row(&nodes, model, draw)));
        if rows.iter().all(|it| it.1.is_none()) {
            let (Self { nodes, faulty, .. }, most) =
                (&self, self.nodes.min(Committee::MOST.into()));
            return Err(refuse(match self.size {
                Some(size) => format!("--size {size}: it must be from 3 to {most}"),
                None => {
                    format!("with {faulty} of {nodes} faulty, no size up to {most} is that safe")
                }
            }));
        }
        let lines: String = rows.iter().map(|(name, row)| line(name, row.as_ref())).collect();
        console.result(
            &BTreeMap::from(rows),
            format_args!(
                "       size  groups  tolerates      risk  captured\n{lines}\n\
                 order:    one ordering group, if it were drawn too\n\
                 risk:     that a draw gives any group too many faulty members, at most\n\
                 captured: the groups that are lost if the faulty nodes choose their groups"
            ),
        );
        Ok(Exit::Done)
    }

    fn row(&self, nodes: &Population, model: FaultModel, draw: Draw) -> Option<Row> {
        let group = match self.size {
            Some(size) => nodes.committee(size, model)?,
            None => nodes.smallest(model, draw, self.risk)?,
        };
        Some(Row {
            size: group.n(),
            groups: nodes.groups(group, draw),
            tolerates: group.f(),
            risk: nodes.risk(group, draw),
            captured_by_choice: nodes.captured_by_choice(group, draw),
        })
    }
}

fn line(name: &str, row: Option<&Row>) -> String {
    let Some(&Row { size, groups, tolerates, risk, captured_by_choice }) = row else {
        return format!("{name:<5}  none\n");
    };
    let risk = risk_text(risk);
    format!(
        "{name:<5}  {size:>4}  {groups:>6}  {tolerates:>9}  {risk:>8}  {captured_by_choice:>8}\n"
    )
}

pub(super) fn risk_text(risk: f64) -> String {
    match risk {
        0.0 => "0".to_owned(),
        0.01.. => format!("{:.0} %", risk * 100.0),
        _ => format!("{risk:.1e}"),
    }
}

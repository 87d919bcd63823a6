//! `quorate groups plan`: shows how a split would divide the recent requests.

use crate::{
    Console, Exit, Failure, files,
    groups::{
        print_conditions,
        traffic::{TenantArguments, Traffic},
        warn_of_patterns,
    },
};
use quorate_config::joint::change::Split;
use quorate_groups::size::Population;
use quorate_types::Committee;
use serde_json::json;
use std::{collections::BTreeMap, path::PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate groups plan --by 'path:/shops/{tenant}' --config replica/quorate.toml\n\n\
    It reads the last 100,000 entries of your log, except responses with 404.")]
pub(crate) struct Plan {
    #[command(flatten)]
    tenants: TenantArguments,
    /// Also print the risk that a drawn half is captured, if this many members are faulty
    #[arg(long, value_name = "N")]
    faulty: Option<u32>,
    /// Your replica's quorate.toml
    #[arg(long, value_name = "FILE")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

impl Plan {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let (config, split) = (files::load_config(&self.config)?, Split::from(self.tenants));
        let (groups, rule) = split.shards(&config).map_err(|it| Failure::usage(it.code(), it))?;
        warn_of_patterns(&split.shared, console);
        let risk = self.faulty.map(|it| risk_of_draw(config.committee(), it)).transpose()?;
        let traffic = Traffic::read(&config, &rule)?;
        let share = |count: u64| format!("{count} ({} %)", count * 100 / traffic.total.max(1));
        let halves = BTreeMap::from(groups.map(|it| (it.to_string(), traffic.of_group(it))));
        let mut lines = vec![format!("recent requests: {}", traffic.total)];
        lines.extend(
            halves.iter().map(|(name, count)| format!("{name} would serve {}", share(*count))),
        );
        lines.extend(traffic.busiest().map(|(tenant, count)| match &*tenant {
            "" => format!("the shared routes are busier than any tenant, with {}", share(count)),
            _ => format!("the busiest tenant is {tenant:?}, with {}", share(count)),
        }));
        lines.push(traffic.refused_text().unwrap_or("none would be refused".to_owned()));
        lines.extend(risk.map(|it| {
            format!("the risk that a drawn half is captured: {}", super::size::risk_text(it))
        }));
        let warning = imbalance(&halves);
        let json = json!({
            "risk": risk,
            "requests": traffic.total,
            "halves": halves,
            "busiest": traffic.busiest().map(|it| json!({ "tenant": it.0, "requests": it.1 })),
            "refused": traffic.refused(),
        "warnings": warning.as_slice(),
        });
        console.result(&json, lines.join("\n"));
        if let Some(warning) = warning.filter(|_| !console.is_json()) {
            console.note(format_args!("warning: {warning}"));
        }
        if config.policy().shard().is_none() {
            print_conditions(console);
        }
        Ok(Exit::Done)
    }
}

/// Says why the split would gain little, if one half would serve less than a tenth.
fn imbalance(halves: &BTreeMap<String, u64>) -> Option<String> {
    let served: u64 = halves.values().sum();
    if served == 0 {
        return Some("no recent request would be served, so this plan shows nothing".to_owned());
    }
    let (idle, _) = halves.iter().find(|(_, count)| **count * 10 < served)?;
    Some(format!("{idle} would be nearly idle; a split helps only if many tenants share the load"))
}

fn risk_of_draw(group: Committee, faulty: u32) -> Result<f64, Failure> {
    let members = Population::new(group.n().try_into().unwrap_or(u32::MAX), faulty)
        .map_err(|it| Failure::usage("groups-size", it))?;
    members.split_risk(group.model()).ok_or_else(|| {
        Failure::usage("split-too-small", format!("{} members are too few to split", group.n()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_warns_of_a_nearly_idle_half() {
        let warning = |a, b| imbalance(&[("g0".to_owned(), a), ("g1".to_owned(), b)].into());
        assert_eq!(warning(1, 9), None);
        assert!(warning(1, 10).unwrap().starts_with("g0 would be nearly idle"));
        assert!(warning(5, 0).unwrap().starts_with("g1 would be nearly idle"));
        assert!(warning(0, 0).unwrap().starts_with("no recent request"));
    }
}

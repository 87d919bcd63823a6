//! `quorate groups plan`: shows how a split would divide the recent requests.

use crate::{
    Console, Exit, Failure, files,
    groups::{
        traffic::{TenantArguments, Traffic},
        warn_of_patterns,
    },
};
use quorate_config::joint::change::Split;
use serde_json::json;
use std::{collections::BTreeMap, path::PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate groups plan --by 'path:/shops/{tenant}' --config replica/quorate.toml\n\n\
    It reads the last 100,000 entries of your log, except responses with 404.")]
pub(crate) struct Plan {
    #[command(flatten)]
    tenants: TenantArguments,
    /// Your replica's quorate.toml
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

impl Plan {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let (config, split) = (files::load_config(&self.config)?, Split::from(self.tenants));
        let (groups, rule) = split.shards(&config).map_err(|it| Failure::usage(it.code(), it))?;
        warn_of_patterns(&split.shared, console);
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
        let json = json!({
            "requests": traffic.total,
            "halves": halves,
            "busiest": traffic.busiest().map(|it| json!({ "tenant": it.0, "requests": it.1 })),
            "refused": traffic.refused(),
        });
        console.result(&json, lines.join("\n"));
        Ok(Exit::Done)
    }
}

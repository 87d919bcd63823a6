//! The options that place a local cluster's replicas in sites.

use quorate_config::{Config, SitePlan, WAN_DELAY_MS_MAX};
use std::collections::BTreeSet;

#[derive(clap::Args)]
pub(super) struct SiteArguments {
    /// The number of sites of --engine steward, with four replicas each by default. With another
    /// engine, they only place the delays of --wan-delay [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(2..=25))]
    #[arg(conflicts_with = "session")]
    sites: Option<u16>,
    /// Delay each message between sites by this many milliseconds, one way. It implies --sites
    #[arg(long, value_name = "MS", conflicts_with = "session")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=WAN_DELAY_MS_MAX))]
    wan_delay: Option<u64>,
}

impl SiteArguments {
    pub(super) fn plan(&self) -> SitePlan {
        SitePlan { count: self.sites, round_trip_ms: None, delay_ms: self.wan_delay }
    }

    /// Whether an option differs from those with which these replicas were created.
    pub(super) fn differ(&self, all: &[&Config]) -> bool {
        let sites: BTreeSet<_> =
            all.iter().map(|it| (it.committee().site_of(it.me()), &it.file().wan_peers)).collect();
        self.sites.is_some_and(|count| usize::from(count) != sites.len())
            || self.wan_delay.is_some()
                && all.iter().any(|it| it.file().wan_delay_ms != self.wan_delay)
    }
}

/// Returns the line of the ready report that lists the sites, if there are any.
pub(super) fn describe(config: &Config) -> String {
    let size = config.committee().site().n();
    let site = |(at, name)| format!("{name} r{}-r{}", at * size, at * size + size - 1);
    let sites: Vec<_> = config.site_names().into_iter().enumerate().map(site).collect();
    if sites.is_empty() { String::new() } else { format!("sites      {}\n", sites.join(", ")) }
}

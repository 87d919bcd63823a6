//! Counts how a split would divide the recent requests in a replica's log.

use crate::{Failure, members::printable};
use quorate_audit::overlay;
use quorate_config::{Config, joint::change::Split};
use quorate_ledger::{Log, LogError};
use quorate_proof::{GroupId, TenantRule};
use quorate_types::{Exchange, Index};
use serde::Serialize;
use std::{cmp::Reverse, collections::BTreeMap};

const ENTRIES_MAX: u64 = 100_000;
const ROUTES_SHOWN: usize = 20;

/// The options that name the tenant at a first split.
#[derive(clap::Args)]
pub(crate) struct TenantArguments {
    /// At the first split, where a request names its tenant: 'path:/shops/{tenant}' or header:NAME
    #[arg(long, value_name = "RULE")]
    by: Option<String>,
    /// At the first split, a path that needs no tenant; it may end in *. One group serves all of
    /// them
    #[arg(long, value_name = "ROUTE")]
    shared: Vec<String>,
}

impl From<TenantArguments> for Split {
    fn from(TenantArguments { by, shared }: TenantArguments) -> Self {
        Self { by, shared, ..Self::default() }
    }
}

/// Numbers of requests.
#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) total: u64,
    tenants: BTreeMap<Vec<u8>, u64>,
    refused: BTreeMap<(String, &'static str), u64>,
}

#[derive(Serialize)]
pub(crate) struct RefusedRoute<'a> {
    route: &'a str,
    code: &'a str,
    requests: u64,
}

impl Traffic {
    pub(crate) fn read(config: &Config, rule: &TenantRule) -> Result<Self, Failure> {
        let folders = overlay::open_read_only(&config.data(), config.owner())
            .map_err(|it| Failure::failed(it.code(), it))?;
        let unreadable = |error: LogError| Failure::failed(error.code(), error);
        let log = Log::open(folders.log, folders.owner).map_err(unreadable)?.log.reader();
        let mut traffic = Self::default();
        let own = config.policies().split_index().unwrap_or_default().0;
        for index in
            log.size().saturating_sub(ENTRIES_MAX).max(log.pruned_below()).max(own)..log.size()
        {
            if let Some(exchange) = log.exchange(Index(index)).map_err(unreadable)?.flatten() {
                traffic.add(&exchange, rule, config.instance().is_some());
            }
        }
        // The log lacks the reads that were not ordered.
        for route in config.file().instance.read_routes.iter().filter(|_| rule.header().is_none()) {
            let covers_tenants = route
                .strip_suffix('*')
                .is_some_and(|it| rule.place().starts_with(&format!("path {it}")));
            if !covers_tenants && rule.tenant(route, &[]).is_none() {
                traffic.refused.entry((format!("GET {route}"), "tenant-missing")).or_default();
            }
        }
        Ok(traffic)
    }

    fn add(
        &mut self,
        Exchange { request, response }: &Exchange,
        rule: &TenantRule,
        is_program: bool,
    ) {
        if response.status == 404 || request.path.starts_with("/.well-known/quorate/") {
            return;
        }
        self.total += 1;
        let count = match rule.check(request, is_program) {
            Ok(tenant) => self.tenants.entry(tenant.to_ascii_lowercase()).or_default(),
            Err(refusal) => self
                .refused
                .entry((format!("{} {:.200}", request.method, request.path), refusal.code))
                .or_default(),
        };
        *count += 1;
    }

    pub(crate) fn of_group(&self, group: GroupId) -> u64 {
        self.tenants.iter().filter(|it| group.owns(it.0)).map(|it| it.1).sum()
    }

    /// The empty tenant stands for the shared routes.
    pub(crate) fn busiest(&self) -> Option<(String, u64)> {
        let (tenant, count) = self.tenants.iter().max_by_key(|it| it.1)?;
        Some((String::from_utf8_lossy(tenant).into_owned(), *count))
    }

    /// The most frequent route comes first.
    pub(crate) fn refused(&self) -> Vec<RefusedRoute<'_>> {
        let all = self.refused.iter().map(|((route, code), &requests)| RefusedRoute {
            route,
            code,
            requests,
        });
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|it| Reverse(it.requests));
        all
    }

    /// Returns `None` if no request would be refused.
    pub(crate) fn refused_text(&self) -> Option<String> {
        let all = self.refused();
        let line = |it: &RefusedRoute<'_>| {
            format!("{:>8}  {} ({})", it.requests, printable(it.route), it.code)
        };
        let mut lines = Vec::from_iter(all.iter().take(ROUTES_SHOWN).map(line));
        if all.len() > ROUTES_SHOWN {
            lines.push(format!("and {} more routes", all.len() - ROUTES_SHOWN));
        }
        (!all.is_empty()).then(|| {
            format!("the groups would refuse these recent requests:\n{}", lines.join("\n"))
        })
    }
}

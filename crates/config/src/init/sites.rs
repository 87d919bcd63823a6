//! Places a new cluster's replicas in sites, and derives its timeout from their distance.

use super::ClusterPlan;
use crate::config::{ConfigError, OrderingTable};
use quorate_protocol::{EngineKind, steward::turns_per_view};
use quorate_types::{Committee, FaultModel};

const SITES_DEFAULT: u16 = 3;
const SITE_REPLICAS_MIN: u16 = 4;
const ROUND_TRIP_MS_DEFAULT: u64 = 200;

/// A site waits this long for another before it asks for new representatives.
const TURN_ROUND_TRIPS: u64 = 3;
const TURN_MS_MIN: u64 = 500;

/// The sites of a cluster to create. The default suits every engine.
#[derive(Clone, Copy, Debug, Default)]
pub struct SitePlan {
    /// The number of sites, which are named a, b, c and so on.
    pub count: Option<u16>,
    /// The longest round trip between two sites.
    pub round_trip_ms: Option<u64>,
    /// An artificial delay between sites, one way. Any engine can have it, for comparisons.
    pub delay_ms: Option<u64>,
}

impl SitePlan {
    /// Returns the smallest number of replicas that tolerates one fault in each site, if the
    /// engine or the plan has sites.
    pub fn replicas_min(&self, engine: EngineKind) -> Option<u16> {
        self.count_for(engine).map(|sites| sites.saturating_mul(SITE_REPLICAS_MIN))
    }

    fn count_for(&self, engine: EngineKind) -> Option<u16> {
        (engine.has_sites() || self.delay_ms.is_some()).then(|| self.count.unwrap_or(SITES_DEFAULT))
    }
}

impl ClusterPlan {
    /// Refuses options that the engine would ignore.
    pub(crate) fn check_sites(&self) -> Result<(), ConfigError> {
        let SitePlan { count, round_trip_ms, delay_ms } = self.sites;
        let reason = match (self.engine, self.sites.count_for(self.engine)) {
            (_, None) if count.is_some() || round_trip_ms.is_some() => {
                format!("the engine {} has no sites; use --engine steward", self.engine.name())
            }
            (EngineKind::CometBft, _) if delay_ms.is_some() => {
                "CometBFT has its own links, which cannot be delayed".to_owned()
            }
            (_, Some(sites)) if count.is_some() && sites > self.replicas => {
                format!("{} replicas cannot fill {sites} sites", self.replicas)
            }
            _ => return Ok(()),
        };
        Err(ConfigError::Sites(reason))
    }

    fn site_of(&self, replica: u16) -> Option<usize> {
        let sites = usize::from(self.sites.count_for(self.engine)?);
        (usize::from(replica) * sites).checked_div(self.replicas.into())
    }

    pub(super) fn site_name(&self, replica: u16) -> Option<String> {
        let site = self.site_of(replica).filter(|_| self.engine.has_sites())?;
        ('a'..='z').nth(site).map(String::from)
    }

    /// Returns the replicas to which this one delays its messages.
    pub(super) fn wan_peers(&self, replica: u16) -> Vec<u16> {
        let peers = (0..self.replicas).filter(|_| self.sites.delay_ms.is_some());
        peers.filter(|peer| self.site_of(*peer) != self.site_of(replica)).collect()
    }

    /// Returns `ordering.view_timeout_ms`, for sites of this size.
    pub(super) fn view_timeout_ms(&self, site_replicas: u16) -> u64 {
        if self.sites.count_for(self.engine).is_none() {
            return OrderingTable::default().view_timeout_ms;
        }
        let delayed = self.sites.delay_ms.unwrap_or(0).saturating_mul(2);
        let round_trip = self.sites.round_trip_ms.unwrap_or(ROUND_TRIP_MS_DEFAULT).max(delayed);
        let site = Committee::new(site_replicas.max(SITE_REPLICAS_MIN), FaultModel::Bft);
        let turn = round_trip.saturating_mul(TURN_ROUND_TRIPS).max(TURN_MS_MIN);
        turn.saturating_mul(site.map_or(1, turns_per_view).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, ConfigFile, InitError, init};

    fn create(engine: &str, replicas: u16, sites: SitePlan) -> Result<Config, InitError> {
        let folder = tempfile::tempdir().unwrap();
        let plan = ClusterPlan {
            engine: crate::engine_named(engine).unwrap(),
            replicas,
            sites,
            ..ClusterPlan::example(folder.path())
        };
        let created = init(&plan).inspect_err(|_| assert!(!plan.dir.exists()))?;
        Ok(Config::load(&created.configs[0]).unwrap())
    }

    #[test]
    fn the_view_timeout_follows_from_the_round_trip_and_the_size_of_the_sites() {
        for (replicas, round_trip_ms, expected) in
            [(12, None, 2_400), (12, Some(10), 2_000), (21, Some(300), 5_400)]
        {
            let config =
                create("steward", replicas, SitePlan { round_trip_ms, ..SitePlan::default() })
                    .unwrap();
            assert_eq!(config.file().ordering.view_timeout_ms, expected);
            assert_eq!(config.policy().site_names(), ["a", "b", "c"]);
        }
    }

    #[test]
    fn another_engine_gets_only_the_delays_between_sites() {
        let config =
            create("pbft", 6, SitePlan { delay_ms: Some(50), ..SitePlan::default() }).unwrap();
        assert_eq!(config.file().wan_peers, [2, 3, 4, 5]);
        assert!(!config.committee().has_sites() && config.policy().site_names().is_empty());
    }

    #[test]
    fn wrong_numbers_of_sites_are_refused_and_leave_nothing() {
        for (engine, replicas, count, reason) in [
            ("steward", 8, 2, "site a has 4, b has 4"),
            ("steward", 9, 3, "site a has 3, b has 3, c has 3"),
            ("steward", 13, 3, "site a has 5, b has 4, c has 4"),
            ("steward", 4, 5, "cannot fill"),
            ("pbft", 12, 3, "--engine steward"),
        ] {
            let error =
                create(engine, replicas, SitePlan { count: Some(count), ..SitePlan::default() })
                    .unwrap_err();
            assert!(
                error.code() == "config-sites" && error.to_string().contains(reason),
                "{error}"
            );
        }
    }

    #[test]
    fn an_edited_file_with_wrong_sites_is_refused() {
        let config = create("steward", 12, SitePlan::default()).unwrap();
        let refuses = |reason: &str, edit: &dyn Fn(&mut ConfigFile)| {
            let mut file = config.file().clone();
            edit(&mut file);
            let error = Config::check(file, "/".into()).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        };
        for (name, reason) in [
            ("b", "a has 3, b has 5"),
            ("c", "consecutive"),
            ("A", "lower-case"),
            ("a\nquorum none", "lower-case"),
            ("r1", "something else"),
            ("sites", "something else"),
        ] {
            refuses(reason, &|file| file.members[3].site = Some(name.into()));
        }
        refuses("has no `site`", &|file| file.members[3].site = None);
        refuses("only the engine steward", &|file| file.engine = "pbft".into());
        refuses("no layer 2", &|file| file.layer2 = vec!["s0".into()]);
        refuses("requires `development`", &|file| {
            (file.development, file.wan_delay_ms) = (false, Some(5))
        });
    }
}

//! Divides the members of a new chain into groups.
//!
//! The members are first configured as one cluster. So ports and `{i}` count through all groups,
//! and all gateways accept the same hosts. Each member's file is then narrowed to its group.

use crate::{
    config::{
        Config, ConfigError, ConfigFile, GroupsTable, OrderingTable, PROGRAM_SERVICE, engine_named,
        groups::{KV_TENANTS, preferred},
        is_external,
        public_urls::all_urls,
        window_max,
    },
    member::{MemberFile, parse_members},
};
use quorate_groups::Rounds;
use quorate_proof::{GroupId, Policy, TenantRule};
use quorate_protocol::{EngineKind, ring::rules::RingSettings};
use std::path::Path;

/// The groups of a chain to create. The default is a chain without groups.
#[derive(Clone, Debug, Default)]
pub struct GroupPlan {
    /// Their number, a power of two. Member files name their groups instead.
    pub count: Option<u16>,
    /// Where a request names its tenant.
    pub by: Option<String>,
    /// The paths that need no tenant.
    pub shared: Vec<String>,
}

impl GroupPlan {
    /// Returns the group of each replica. The list is empty without groups.
    pub(super) fn place(
        &self,
        replicas_each: u16,
        engine: EngineKind,
    ) -> Result<Vec<GroupId>, ConfigError> {
        let is_ring = engine.has_ordering_group();
        let Some(count) = self.count.or(is_ring.then_some(1)) else { return Ok(Vec::new()) };
        let reason =
            || ConfigError::Groups(format!("{count} groups: the number must be a power of two"));
        let groups = GroupId::equal_shares(count).ok_or_else(reason)?.into_iter();
        // The ordering group tolerates as many faults as each other group.
        let f = usize::from(replicas_each.saturating_sub(1) / 2);
        let ordering = vec![GroupId::ORDER; if is_ring { 3 * f + 1 } else { 0 }];
        Ok(groups.flat_map(|it| vec![it; replicas_each.into()]).chain(ordering).collect())
    }
}

/// The group of each member of a new chain, in order. It is empty for a chain without groups.
pub(crate) struct Division<'a> {
    plan: &'a GroupPlan,
    groups: Vec<GroupId>,
}

impl<'a> Division<'a> {
    pub(crate) fn new(
        plan: &'a GroupPlan,
        groups: Vec<GroupId>,
        engine: EngineKind,
    ) -> Result<Self, ConfigError> {
        let (is_ring, has_order) = (engine.has_ordering_group(), groups.contains(&GroupId::ORDER));
        let division = Self { plan, groups };
        let names: Vec<_> = division.serving().map(|it| it.to_string()).collect();
        let reason = match names.is_empty() {
            _ if has_order && !is_ring => "only the engine ring has the group order".to_owned(),
            is_empty if is_ring && (is_empty || !has_order) => {
                "the engine ring needs four members made with --group order, and three for each \
                 other group; a single one is called g"
                    .to_owned()
            }
            true if plan.by.is_some() || !plan.shared.is_empty() => {
                "--by and --shared need --groups, or member files that name their groups".to_owned()
            }
            false if !GroupId::is_partition(division.serving()) => format!(
                "the groups {} do not give every tenant one owner, as g0 and g1 do, or g00, g01, \
                 g10 and g11",
                names.join(", ")
            ),
            _ => return Ok(division),
        };
        Err(ConfigError::Groups(reason))
    }

    fn distinct(&self) -> impl Iterator<Item = GroupId> {
        self.groups.chunk_by(GroupId::eq).filter_map(|it| it.first().copied())
    }

    /// Returns the groups that own tenants.
    fn serving(&self) -> impl Iterator<Item = GroupId> {
        self.distinct().filter(|it| *it != GroupId::ORDER)
    }

    /// Returns each member's id within its group.
    pub(super) fn ids(&self) -> impl Iterator<Item = usize> {
        self.groups.chunk_by(GroupId::eq).flat_map(|it| 0..it.len())
    }

    /// Returns the configuration of a group's first member.
    fn first_of(
        &self,
        whole: &ConfigFile,
        group: GroupId,
        folder: &Path,
    ) -> Result<Config, ConfigError> {
        let first =
            ConfigFile { replica: Some(self.offset(group)), sequencer: None, ..whole.clone() };
        Config::check_either(self.narrow(&first, folder)?, folder.to_owned()).map_err(|error| {
            match error {
                ConfigError::Quorum(error) => {
                    ConfigError::Groups(format!("group {group}: {error}"))
                }
                error => error,
            }
        })
    }

    /// Returns the position of a group's first member.
    fn offset(&self, group: GroupId) -> u16 {
        u16::try_from(self.groups.partition_point(|it| *it < group)).unwrap_or(u16::MAX)
    }

    fn members<'f>(
        &self,
        whole: &'f ConfigFile,
        group: GroupId,
    ) -> impl Iterator<Item = &'f MemberFile> {
        whole.members.iter().zip(&self.groups).filter(move |it| *it.1 == group).map(|it| it.0)
    }

    /// Returns a member's short name: `r2`, or `g1-r2` with groups.
    pub(crate) fn label(&self, member: u16) -> String {
        match self.groups.get(usize::from(member)) {
            Some(group) => format!("{group}-r{}", member - self.offset(*group)),
            None => format!("r{member}"),
        }
    }

    /// Narrows a member's configuration from the whole chain to its group.
    pub(crate) fn narrow(
        &self,
        whole: &ConfigFile,
        folder: &Path,
    ) -> Result<ConfigFile, ConfigError> {
        let (mut file, position) = (whole.clone(), usize::from(whole.number()));
        let Some((&own, me)) = self.groups.get(position).zip(whole.members.get(position)) else {
            return Ok(file);
        };
        let offset = self.offset(own);
        let gateways = |group: GroupId| {
            let members = self.members(whole, group).collect();
            (group.to_string(), preferred(members, (me.id - offset).into(), &me.name).collect())
        };
        let mut table = GroupsTable {
            own: own.to_string(),
            by: self
                .plan
                .by
                .clone()
                .or_else(|| (whole.service == "kv").then(|| KV_TENANTS.to_owned())),
            shared: self.plan.shared.clone(),
            offset,
            cacert: None,
            incidental: Vec::new(),
            rings: Vec::new(),
            gateways: self.distinct().map(gateways).collect(),
        };
        if let Some(header) = table.rule()?.as_ref().and_then(TenantRule::header)
            && (whole.service == PROGRAM_SERVICE || is_external(&whole.service))
            && !file.instance.request_fields.iter().any(|it| it == header)
        {
            file.instance.request_fields.push(header.to_owned());
        }
        file.members = self
            .members(whole, own)
            .map(|it| MemberFile { id: it.id - offset, ..it.clone() })
            .collect();
        let n = u16::try_from(file.members.len()).unwrap_or(u16::MAX);
        file.ordering.window = OrderingTable::default().window.min(window_max(n));
        if own == GroupId::ORDER {
            let line = |group| Ok(self.first_of(whole, group, folder)?.ring_line().to_string());
            table.rings = self.serving().map(line).collect::<Result<_, ConfigError>>()?;
            (table.by, table.shared, file.instance, file.outbox) = Default::default();
            (file.engine, file.service) = (EngineKind::Pbft.name().into(), Rounds::NAME.into());
            // Every member can add to this log, and a full disk here stops all groups.
            file.log.keep_bytes.get_or_insert(1 << 30);
        } else if engine_named(&file.engine)?.has_ordering_group() {
            file.ordering.window = file.ordering.window.min(RingSettings::WINDOW);
        }
        file.public_urls = all_urls(whole);
        Ok(ConfigFile { replica: Some(me.id - offset), groups: Some(table), ..file })
    }

    /// Returns the policy that clients pin, from any member's configuration of the whole chain.
    pub(crate) fn policy(&self, whole: &ConfigFile, folder: &Path) -> Result<Policy, ConfigError> {
        if self.groups.is_empty() {
            return Ok(Config::check_either(whole.clone(), folder.to_owned())?.policy().clone());
        }
        // No two groups may share a name, an address or a key.
        parse_members(&whole.members)?;
        let part = |group| self.first_of(whole, group, folder).map(|it| it.policy().clone());
        let parts = self.distinct().map(part).collect::<Result<Vec<_>, _>>()?;
        Policy::bundle(&parts).map_err(|error| ConfigError::Policy(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterPlan, init};
    use std::fs;

    fn plan(folder: &Path) -> ClusterPlan {
        let groups = GroupPlan {
            count: Some(2),
            by: Some("header:X-Shop".into()),
            shared: vec!["/".into()],
        };
        ClusterPlan {
            groups,
            service: "http://127.0.0.1:900{i}".into(),
            ..ClusterPlan::example(folder)
        }
    }

    #[test]
    fn groups_count_their_ports_together_and_their_replicas_apart() {
        let folder = tempfile::tempdir().unwrap();
        let created = init(&plan(folder.path())).unwrap();
        assert!(created.configs[6].ends_with("g1-r2/quorate.toml"));
        let [first, other] = [0, 6].map(|it| Config::load(&created.configs[it]).unwrap());
        assert_eq!(
            (other.me().0, other.members().len(), other.file().listen.gateway.port()),
            (2, 4, 7406)
        );
        assert_eq!(other.file().service, "http://127.0.0.1:9006");
        assert_eq!(other.file().instance.request_fields, ["x-shop"]);
        assert_eq!(
            other.file().groups.as_ref().unwrap().gateways["g0"][0],
            "http://127.0.0.1:7402"
        );
        assert_eq!(first.public_urls(), other.public_urls());
        assert_eq!(first.pinned_policy().parts(), [first.policy().clone(), other.policy().clone()]);
        let secret = |it: &Config| fs::read(it.keys().join("common.key")).unwrap();
        assert_ne!(secret(&first), secret(&other));
    }

    #[test]
    fn a_replica_of_a_group_needs_the_whole_bundle_and_all_gateways() {
        let folder = tempfile::tempdir().unwrap();
        let path = init(&plan(folder.path())).unwrap().configs.remove(0);
        let (config, text) = (Config::load(&path).unwrap(), fs::read_to_string(&path).unwrap());
        let bundle = config.pinned_policy().text();
        let error = |settings: &str, policy: &str| {
            fs::write(&path, settings).unwrap();
            fs::write(path.with_file_name("policy.txt"), policy).unwrap();
            Config::load(&path).err().map(|it| it.code())
        };
        assert_eq!(error(&text, &format!("\u{feff}{}", bundle.replace('\n', "\r\n"))), None);
        assert_eq!(error(&text, config.policy().text()), Some("config-groups"));
        assert_eq!(error(&text.replace("\ng1 =", "\ng11 ="), bundle), Some("config-groups"));
        assert_eq!(
            error(&text.replace("own = \"g0", "own = \"g1"), bundle),
            Some("config-policy-differs")
        );
    }
}

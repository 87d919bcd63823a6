//! The settings of a driver's connection, and the check that instances connect with equal ones.
//!
//! The gate refuses a connection only if f + 1 instances use other settings. So a Byzantine
//! instance cannot lock the others out by connecting first. Each vote compares the settings again.

use crate::gate::vote::operation::{DISPLAY_CHARS_MAX, truncate_chars};
use quorate_system::locked;
use quorate_types::{Committee, ReplicaId, Tally};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};
use tokio::time::sleep;

/// The one setting that may differ between instances.
pub(crate) const APPLICATION: &str = "application_name";

pub(crate) const IDLE_TIMEOUT: &str = "idle_in_transaction_session_timeout";

/// Values by the lower-case names of their settings.
pub(crate) type SettingValues = BTreeMap<String, String>;

/// How a driver's connection differs from a new connection with the gate's login.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Settings {
    /// The settings from the startup message, which `RESET` restores.
    pub(crate) startup: SettingValues,
    /// The settings that the driver has changed since, as PostgreSQL reports them.
    pub(crate) values: SettingValues,
    /// The custom settings that the driver has ever set. PostgreSQL never forgets their names.
    pub(crate) defined: BTreeSet<String>,
}

impl Settings {
    /// Returns the names and values that a vote covers.
    pub(crate) fn voted(&self) -> impl Iterator<Item = &str> {
        fn pairs(values: &SettingValues) -> impl Iterator<Item = &str> {
            let voted = values.iter().filter(|it| it.0 != APPLICATION);
            voted.flat_map(|(name, value)| [name.as_str(), value])
        }
        pairs(&self.startup).chain([""]).chain(pairs(&self.values))
    }

    /// Returns how long a transaction may be idle, given the defaults of the database.
    pub(crate) fn idle_timeout(&self, database: &SettingValues) -> Option<Duration> {
        let sources = [&self.values, &self.startup, database];
        let value = sources.into_iter().find_map(|it| it.get(IDLE_TIMEOUT))?.trim();
        let number = value.trim_end_matches(char::is_alphabetic);
        let unit_s = match &value[number.len()..] {
            "us" => 1e-6,
            "" | "ms" => 1e-3,
            "s" => 1.0,
            "min" => 60.0,
            "h" => 3_600.0,
            "d" => 86_400.0,
            _ => return None,
        };
        let timeout = Duration::try_from_secs_f64(number.trim().parse::<f64>().ok()? * unit_s);
        timeout.ok().filter(|it| it.as_millis() > 0)
    }

    /// Returns a setting that gives literals another meaning than they had under `earlier`.
    pub(crate) fn changes_literals(&self, earlier: &Self) -> Option<&'static str> {
        let differs = |name: &&str| self.values.get(*name) != earlier.values.get(*name);
        ["datestyle", "intervalstyle", "timezone"].into_iter().find(differs)
    }

    /// Keeps only the settings that `other` has too.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.startup.retain(|name, value| other.startup.get(name) == Some(value));
        self.values.retain(|name, value| other.values.get(name) == Some(value));
        self.defined.retain(|name| other.defined.contains(name));
    }

    /// Describes the first setting in which `other` differs. The audit log stores this text.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        let note = " (a setting stays with the driver's connection, also for later requests)";
        let set = || Some(difference(&self.values, &other.values)? + note);
        difference(&self.startup, &other.startup).or_else(set)
    }
}

fn difference(agreed: &SettingValues, own: &SettingValues) -> Option<String> {
    let mut names = own.keys().chain(agreed.keys()).filter(|it| *it != APPLICATION);
    let name = names.find(|it| own.get(*it) != agreed.get(*it))?;
    let display = |values: &SettingValues| match values.get(name) {
        Some(value) => format!("`{}`", truncate_chars(value, DISPLAY_CHARS_MAX)),
        None => "the default".to_owned(),
    };
    Some(format!("the setting {name} is {}, elsewhere {}", display(own), display(agreed)))
}

/// How often a new connection checks whether others now share its settings, and the pause between.
const TRIES_MAX: usize = 40;
const PAUSE: Duration = Duration::from_millis(50);

/// A connection's startup settings. They stay in [`OpenConnections`] until this value is dropped.
#[derive(Debug)]
pub(crate) struct StartupSettings {
    replica: ReplicaId,
    settings: SettingValues,
}

/// The startup settings of all open connections.
#[derive(Debug, Default)]
pub(crate) struct OpenConnections(Mutex<Vec<Weak<StartupSettings>>>);

impl OpenConnections {
    /// Registers a connection, or returns which of its settings differs.
    pub(crate) async fn admit(
        &self,
        committee: Committee,
        replica: ReplicaId,
        mut settings: SettingValues,
    ) -> Result<Arc<StartupSettings>, String> {
        settings.remove(APPLICATION);
        let own = Arc::new(StartupSettings { replica, settings });
        self.open().push(Arc::downgrade(&own));
        for _ in 0..TRIES_MAX {
            if self.difference(committee, &own).is_none() {
                return Ok(own);
            }
            sleep(PAUSE).await;
        }
        self.difference(committee, &own).map_or(Ok(own), Err)
    }

    fn open(&self) -> MutexGuard<'_, Vec<Weak<StartupSettings>>> {
        let mut open = locked(&self.0);
        open.retain(|it| it.strong_count() > 0);
        open
    }

    fn difference(&self, committee: Committee, own: &StartupSettings) -> Option<String> {
        let open: Vec<_> = self.open().iter().filter_map(Weak::upgrade).collect();
        let mut holders = std::collections::BTreeMap::new();
        for it in &open {
            holders.entry(&it.settings).or_insert_with(|| Tally::new(committee)).add(it.replica);
        }
        holders.retain(|_, tally| tally.has_one_correct());
        // Admit an instance if any of its connections agrees with f others. It may be the first to
        // open a second pool with other settings.
        if holders.values().any(|tally| tally.contains(own.replica)) {
            return None;
        }
        difference(holders.keys().next()?, &own.settings)
    }
}

//! Plans as plain text: replicas as `r2`, machines as numbers, times as `12.5ms`.

use crate::{
    faults::plan::{Fault, Plan},
    reports::describe,
    world::{
        machine_id::{MachineId, MachineLayout},
        regions::Region,
        rng::Rng,
    },
};
use quorate_ledger::memory_disk;
use quorate_protocol::EngineKind;
use quorate_types::{ReplicaId, Time};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A value that has a different form in plan files.
pub(crate) trait Plain: Sized {
    /// The type of that form.
    type Form: Serialize + for<'de> Deserialize<'de>;

    /// Converts the value to its form in plan files.
    fn to_plain(&self) -> Self::Form;

    /// Converts that form back.
    fn from_plain(plain: Self::Form) -> Result<Self, String>;
}

/// Serialises a field with `#[serde(with = "plain")]`.
pub(crate) fn serialize<T: Plain, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.to_plain().serialize(to)
}

/// Deserialises a field with `#[serde(with = "plain")]`.
pub(crate) fn deserialize<'de, T: Plain, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::from_plain(T::Form::deserialize(from)?).map_err(D::Error::custom)
}

impl Plain for ReplicaId {
    type Form = String;

    fn to_plain(&self) -> String {
        self.to_string()
    }

    fn from_plain(plain: String) -> Result<Self, String> {
        let number = plain.strip_prefix('r').and_then(|number| number.parse().ok());
        number.map(Self).ok_or_else(|| format!("{plain:?} is not a replica. Write it like \"r2\""))
    }
}

impl Plain for Region {
    type Form = String;

    fn to_plain(&self) -> String {
        self.name().to_owned()
    }

    fn from_plain(plain: String) -> Result<Self, String> {
        Self::named(&plain)
            .ok_or_else(|| format!("{plain:?} is not a known region. Use one like \"eastus\""))
    }
}

impl Plain for MachineId {
    type Form = u16;

    fn to_plain(&self) -> u16 {
        self.0
    }

    fn from_plain(plain: u16) -> Result<Self, String> {
        Ok(Self(plain))
    }
}

/// Formats nanoseconds as milliseconds, without trailing zeros.
pub(crate) fn millis(nanos: u64) -> String {
    let (whole, rest) = (nanos / 1_000_000, nanos % 1_000_000);
    if rest == 0 {
        return format!("{whole}ms");
    }
    let fraction = format!("{rest:06}");
    format!("{whole}.{}ms", fraction.trim_end_matches('0'))
}

fn nanos(text: &str) -> Result<u64, String> {
    let malformed = || format!("{text:?} is not a time. Write it like \"12.5ms\"");
    let number = text.strip_suffix("ms").ok_or_else(malformed)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = |part: &str| part.chars().all(|c| c.is_ascii_digit());
    if whole.is_empty() || !digits(whole) || !digits(fraction) || fraction.len() > 6 {
        return Err(malformed());
    }
    let whole: u64 = whole.parse().map_err(|_| malformed())?;
    let rest: u64 = format!("{fraction:0<6}").parse().map_err(|_| malformed())?;
    whole.checked_mul(1_000_000).and_then(|nanos| nanos.checked_add(rest)).ok_or_else(malformed)
}

impl Plain for Time {
    type Form = String;

    fn to_plain(&self) -> String {
        millis(self.0)
    }

    fn from_plain(plain: String) -> Result<Self, String> {
        nanos(&plain).map(Self)
    }
}

impl Plain for Duration {
    type Form = String;

    fn to_plain(&self) -> String {
        millis(u64::try_from(self.as_nanos()).unwrap_or(u64::MAX))
    }

    fn from_plain(plain: String) -> Result<Self, String> {
        nanos(&plain).map(Self::from_nanos)
    }
}

impl Plain for memory_disk::InjectedFault {
    type Form = String;

    fn to_plain(&self) -> String {
        self.name().to_owned()
    }

    fn from_plain(plain: String) -> Result<Self, String> {
        let fault = Self::ALL.into_iter().find(|fault| fault.name() == plain);
        fault.ok_or_else(|| format!("{plain:?} is not a known disk fault"))
    }
}

/// Uses hexadecimal digits, because TOML integers end at 2^63.
impl Plain for Rng {
    type Form = String;

    fn to_plain(&self) -> String {
        format!("{:016x}", self.state())
    }

    fn from_plain(plain: String) -> Result<Self, String> {
        let state = u64::from_str_radix(&plain, 16);
        state
            .map(Self::new)
            .map_err(|_| format!("{plain:?} is not a generator state in hexadecimal"))
    }
}

/// Implements [`Plain`] for types that need no conversion.
macro_rules! plain_as_itself {
    ($($type:ty),*) => {$(
        impl Plain for $type {
            type Form = Self;

            fn to_plain(&self) -> Self {
                self.clone()
            }

            fn from_plain(plain: Self) -> Result<Self, String> {
                Ok(plain)
            }
        }
    )*};
}

plain_as_itself!(
    i64,
    u64,
    crate::faults::adversary::Behaviour,
    crate::world::instance::InstanceFault,
    crate::world::instance::Pace
);

impl<T: Plain> Plain for Option<T> {
    type Form = Option<T::Form>;

    fn to_plain(&self) -> Self::Form {
        self.as_ref().map(T::to_plain)
    }

    fn from_plain(plain: Self::Form) -> Result<Self, String> {
        plain.map(T::from_plain).transpose()
    }
}

impl<T: Plain> Plain for Vec<T> {
    type Form = Vec<T::Form>;

    fn to_plain(&self) -> Self::Form {
        self.iter().map(T::to_plain).collect()
    }

    fn from_plain(plain: Self::Form) -> Result<Self, String> {
        plain.into_iter().map(T::from_plain).collect()
    }
}

impl<T: Plain + Ord> Plain for BTreeSet<T> {
    type Form = Vec<T::Form>;

    fn to_plain(&self) -> Self::Form {
        self.iter().map(T::to_plain).collect()
    }

    fn from_plain(plain: Self::Form) -> Result<Self, String> {
        plain.into_iter().map(T::from_plain).collect()
    }
}

impl<A: Plain, B: Plain> Plain for (A, B) {
    type Form = (A::Form, B::Form);

    fn to_plain(&self) -> Self::Form {
        (self.0.to_plain(), self.1.to_plain())
    }

    fn from_plain(plain: Self::Form) -> Result<Self, String> {
        Ok((A::from_plain(plain.0)?, B::from_plain(plain.1)?))
    }
}

impl<K: Plain + Ord, V: Plain> Plain for BTreeMap<K, V>
where
    K::Form: Ord,
{
    type Form = BTreeMap<K::Form, V::Form>;

    fn to_plain(&self) -> Self::Form {
        self.iter().map(|(key, value)| (key.to_plain(), value.to_plain())).collect()
    }

    fn from_plain(plain: Self::Form) -> Result<Self, String> {
        plain.into_iter().map(<(K, V)>::from_plain).collect()
    }
}

impl Plain for EngineKind {
    type Form = String;

    fn to_plain(&self) -> String {
        self.name().to_owned()
    }

    fn from_plain(plain: String) -> Result<Self, String> {
        Self::simulated(&plain).ok_or_else(|| format!("{plain:?} is not a simulated engine"))
    }
}

/// Writes each fault and its time as one table.
pub(crate) mod dated {
    use super::{Deserialize, Deserializer, Fault, Serialize, Serializer, Time};

    #[derive(Deserialize, Serialize)]
    struct Dated {
        #[serde(with = "crate::faults::plain")]
        at: Time,
        #[serde(flatten)]
        fault: Fault,
    }

    /// Serialises a field with `#[serde(with = "dated")]`.
    pub(crate) fn serialize<S: Serializer>(
        faults: &[(Time, Fault)],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(faults.iter().map(|(at, fault)| Dated { at: *at, fault: fault.clone() }))
    }

    /// Deserialises a field with `#[serde(with = "dated")]`.
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<(Time, Fault)>, D::Error> {
        let dated = Vec::<Dated>::deserialize(from)?;
        Ok(dated.into_iter().map(|Dated { at, fault }| (at, fault)).collect())
    }
}

impl Plan {
    /// Summarises the plan, with one row of label and cells per part.
    ///
    /// # Errors
    /// The plan has a number of 2^63 or more, which TOML cannot hold.
    pub fn rows(&self) -> Result<Vec<(String, Vec<String>)>, String> {
        let table = toml::Table::try_from(self).map_err(|error| error.to_string())?;
        let layout = MachineLayout::new(self.n, &self.roles.twins);
        let (mut plain, mut parts) = (Vec::new(), Vec::new());
        for (name, value) in table {
            match value {
                toml::Value::Table(part) => {
                    let cells = part.iter().filter(|(name, value)| is_worth_showing(name, value));
                    let cells = cells.map(|(name, value)| cell(name, value));
                    parts.push((name.clone(), cells.collect()));
                }
                toml::Value::Array(_) => {}
                value => plain.push(cell(&name, &value)),
            }
        }
        parts.insert(0, ("plan".to_owned(), plain));
        parts.extend(self.faults.iter().map(|(at, fault)| {
            let fault = describe::fault(fault, |at| layout.name(at));
            ("fault".to_owned(), vec![format!("at {}  {fault}", at.to_plain())])
        }));
        Ok(parts)
    }

    /// Writes the plan as TOML, which [`Plan::parse`] reads.
    ///
    /// # Errors
    /// The plan has a number of 2^63 or more, which TOML cannot hold.
    pub fn text(&self) -> Result<String, String> {
        toml::to_string(self).map_err(|error| error.to_string())
    }

    /// Reads the output of [`Plan::text`].
    ///
    /// # Errors
    /// A description of what is malformed, with its line.
    pub fn parse(text: &str) -> Result<Self, String> {
        toml::from_str(text).map_err(|error: toml::de::Error| error.to_string())
    }
}

fn is_worth_showing(name: &str, value: &toml::Value) -> bool {
    match value {
        toml::Value::Boolean(is_set) => *is_set,
        // The generator's state means nothing to a reader.
        toml::Value::String(_) => name != "rng",
        toml::Value::Array(all) => !all.is_empty(),
        toml::Value::Table(all) => !all.is_empty(),
        _ => true,
    }
}

fn cell(name: &str, value: &toml::Value) -> String {
    format!("{} {}", name.replace('_', " "), format_value(value))
}

fn format_value(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(all) => all.iter().map(format_value).collect::<Vec<_>>().join(" "),
        toml::Value::Table(all) => {
            let pairs = all.iter().map(|(name, value)| format!("{name}: {}", format_value(value)));
            pairs.collect::<Vec<_>>().join("; ")
        }
        value => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_survives_writing_and_parsing() {
        for seed in 0..300 {
            let plan = Plan::draw(seed, 4 + u16::try_from(seed % 7).unwrap());
            let text = plan.text().unwrap();
            assert_eq!(Plan::parse(&text), Ok(plan), "{text}");
        }
        let text = Plan::draw(1, 4).text().unwrap();
        for wrong in [text.replace("clients", "cleints"), text.replacen("ms\"", "\"", 1)] {
            let error = Plan::parse(&wrong).unwrap_err();
            assert!(error.contains("TOML parse error at line"), "{error}");
        }
    }

    #[test]
    fn times_are_written_to_the_nanosecond() {
        for (nanos, text) in
            [(0, "0ms"), (12_500_000, "12.5ms"), (1, "0.000001ms"), (7_000_000_000, "7000ms")]
        {
            assert_eq!(Time(nanos).to_plain(), text);
            assert_eq!(Time::from_plain(text.to_owned()), Ok(Time(nanos)));
        }
        for wrong in ["", "ms", "1", "1s", ".5ms", "-1ms", "1.0000001ms", "99999999999999999ms"] {
            assert!(Time::from_plain(wrong.to_owned()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn replicas_are_written_by_their_names() {
        let all = BTreeSet::from([ReplicaId(0), ReplicaId(12)]);
        assert_eq!(all.to_plain(), ["r0", "r12"]);
        assert_eq!(BTreeSet::from_plain(all.to_plain()), Ok(all));
        assert!(ReplicaId::from_plain("2".to_owned()).is_err());
    }
}

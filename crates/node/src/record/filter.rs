//! Says which entries a search wants. All of its conditions must hold.

use super::row::{OWN_PATHS, Row, RowKind, RowMaker};
use quorate_ledger::{Disk, LogError, LogReader, first_match};
use quorate_proof::Entry;
use quorate_types::{Exchange, Index, UnixMillis};
use regex::bytes::{Regex, RegexBuilder};
use std::{
    ops::{Range, RangeInclusive},
    str::FromStr,
};

/// A text that is searched for literally.
#[derive(Clone, Debug)]
pub struct Needle(Regex);

impl Needle {
    /// Returns `None` if the text is too long.
    #[must_use]
    pub fn new(text: &str, ignores_case: bool) -> Option<Self> {
        RegexBuilder::new(&regex::escape(text))
            .case_insensitive(ignores_case)
            .build()
            .ok()
            .map(Self)
    }
}

/// A whole path, in which `*` stands for any text.
#[derive(Clone, Debug)]
pub struct PathPattern {
    whole: Regex,
    longest_part: String,
}

impl FromStr for PathPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if !text.starts_with(['/', '*']) || text.contains('?') {
            return Err("a path begins with / or *, and has no query; --grep searches queries");
        }
        let parts = Vec::from_iter(text.split('*').map(regex::escape));
        let whole =
            Regex::new(&format!("^{}$", parts.join("(?s-u:.*)"))).or(Err("it is too long"))?;
        let longest_part = text.split('*').max_by_key(|part| part.len()).unwrap_or_default();
        Ok(Self { whole, longest_part: longest_part.to_owned() })
    }
}

/// A status such as `404`, or a class such as `5xx`.
#[derive(Clone, Debug)]
pub struct StatusPattern(RangeInclusive<u16>);

impl FromStr for StatusPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.trim_end_matches(['x', 'X']);
        let [first, last] = [format!("{digits:0<3}"), format!("{digits:9<3}")].map(|it| it.parse());
        match (first, last) {
            (Ok(first @ 100..), Ok(last)) if text.len() == 3 => Ok(Self(first..=last)),
            _ => Err("expected a status such as 404, or a class such as 5xx"),
        }
    }
}

/// The conditions of a search.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The earliest time.
    pub since: Option<UnixMillis>,
    /// The latest time.
    pub until: Option<UnixMillis>,
    /// The method, in any letter case.
    pub method: Option<String>,
    /// The path.
    pub path: Option<PathPattern>,
    /// The response's status.
    pub status: Option<StatusPattern>,
    /// The signer's organisation, or the beginning of its key.
    pub signer: Option<String>,
    /// The person, with or without the organisation.
    pub user: Option<String>,
    /// A text in the query or in a body.
    pub text: Option<Needle>,
    /// Whether it wants only events.
    pub only_events: bool,
    /// Whether it also wants what only keeps the cluster going.
    pub with_routine: bool,
}

/// The texts that the stored bytes of each wanted exchange contain.
#[derive(Debug, Default)]
pub struct Prefilter(Vec<Needle>);

impl Prefilter {
    /// Whether these stored bytes may be of a wanted exchange. This is quicker than to decode them.
    #[must_use]
    pub fn may_match(&self, bytes: &[u8]) -> bool {
        self.0.iter().all(|needle| needle.0.is_match(bytes))
    }
}

impl Filter {
    /// Returns which of these positions have a wanted time. Their times ascend.
    pub fn in_time<E>(
        &self,
        Range { start, end }: Range<u64>,
        time_of: impl Fn(u64) -> Result<UnixMillis, E>,
    ) -> Result<Range<u64>, E> {
        let first_since = |time| first_match(start, end, |position| Ok(time_of(position)? >= time));
        let after = self.until.map(|until| UnixMillis(until.0.saturating_add(1)));
        Ok(self.since.map_or(Ok(start), first_since)?..after.map_or(Ok(end), first_since)?)
    }

    /// Returns which of these entries have a wanted time.
    pub fn in_time_of(
        &self,
        log: &LogReader<impl Disk>,
        entries: Range<u64>,
    ) -> Result<Range<u64>, LogError> {
        self.in_time(entries, |index| {
            let entry = log.entry(Index(index))?.and_then(|text| Entry::parse(&text).ok());
            Ok(entry.map_or(UnixMillis(0), |entry| entry.time))
        })
    }

    /// Returns the quick test for it.
    #[must_use]
    pub fn prefilter(&self) -> Prefilter {
        // A person's name may contain dots, but it always ends the text.
        let name = self.user.as_deref().and_then(|user| user.rsplit('.').next());
        let own_path = self.only_events.then_some(OWN_PATHS);
        let method = self.method.as_deref().and_then(|method| Needle::new(method, true));
        let exact = [self.path.as_ref().map(|path| &*path.longest_part), name, own_path];
        let exact = exact.into_iter().flatten().filter_map(|text| Needle::new(text, false));
        Prefilter(self.text.clone().into_iter().chain(exact).chain(method).collect())
    }

    /// Returns an entry's row, if that is wanted.
    #[must_use]
    pub fn row(
        &self,
        maker: &RowMaker<'_>,
        entry: &Entry,
        exchange: Option<&Exchange>,
    ) -> Option<Row> {
        let is_in_time = self.since.is_none_or(|since| entry.time >= since)
            && self.until.is_none_or(|until| entry.time <= until);
        if !is_in_time || !exchange.map_or(!self.needs_exchange(), |it| self.wants(maker, it)) {
            return None;
        }
        Some(maker.row(entry, exchange)).filter(|row| match row.kind {
            RowKind::Request { .. } => !self.only_events,
            RowKind::Event(_) => true,
            RowKind::Routine(_) => self.with_routine && !self.only_events,
        })
    }

    fn needs_exchange(&self) -> bool {
        [&self.method, &self.signer, &self.user].iter().any(|text| text.is_some())
            || self.path.is_some()
            || self.status.is_some()
            || self.text.is_some()
    }

    fn wants(&self, maker: &RowMaker<'_>, Exchange { request, response }: &Exchange) -> bool {
        let texts = [request.query.as_bytes(), &request.body, &response.body];
        let has_signer = || {
            let Some(signer) = maker.signer_of(request) else { return false };
            let is_signer = |wanted: &String| {
                signer.organisation.as_ref() == Some(wanted)
                    || wanted.len() >= 8 && signer.key.starts_with(wanted)
            };
            let person = signer.person.as_deref();
            let name = person.and_then(|person| Some(person.split_once('.')?.1));
            self.signer.as_ref().is_none_or(is_signer)
                && self.user.as_deref().is_none_or(|wanted| [person, name].contains(&Some(wanted)))
        };
        self.method.as_ref().is_none_or(|method| method.eq_ignore_ascii_case(&request.method))
            && self.status.as_ref().is_none_or(|status| status.0.contains(&response.status))
            && self.path.as_ref().is_none_or(|path| path.whole.is_match(request.path.as_bytes()))
            && self.text.as_ref().is_none_or(|text| texts.iter().any(|it| text.0.is_match(it)))
            && (self.signer.is_none() && self.user.is_none() || has_signer())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_means_only_its_stars_and_a_status_its_class() {
        let pattern: PathPattern = "/a.b*/c".parse().unwrap();
        let matches = |path: &str| pattern.whole.is_match(path.as_bytes());
        assert_eq!(
            ["/a.b/c", "/a.b/x/c", "/axb/c", "/a.b/cd"].map(matches),
            [true, true, false, false]
        );
        let range = |text: &str| text.parse::<StatusPattern>().ok().map(|status| status.0);
        assert_eq!(["5xx", "404", "40X"].map(range), [500..=599, 404..=404, 400..=409].map(Some));
        assert_eq!(["xxx", "5", "5x4", "5000", "+5x"].map(range), [const { None }; 5]);
    }
}

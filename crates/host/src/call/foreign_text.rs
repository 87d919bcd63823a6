//! Names the response headers whose values are not printable ASCII, which no proof can bind.

use quorate_system::locked;
use quorate_types::Response;
use std::{collections::BTreeSet, sync::Mutex};
use tracing::warn;

/// A service chooses the names, so only this many are logged.
const NAMES_MAX: usize = 32;

static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Returns a warning for each such header of an instance's response. It quotes no value.
pub fn header_warnings(response: &Response) -> impl Iterator<Item = String> {
    let foreign = response.fields.iter().filter(|(_, value)| !value.is_ascii());
    foreign.map(|(name, _)| {
        format!(
            "the service's header {name} is not ASCII, so clients get the response without it, or \
             a 502; percent-encode its value"
        )
    })
}

/// Logs each of those warnings once per process.
pub(crate) fn log_header_warnings(response: &Response) {
    for warning in header_warnings(response) {
        let mut logged = locked(&LOGGED);
        if logged.len() < NAMES_MAX && logged.insert(warning.clone()) {
            warn!(code = "header-not-ascii", "{warning}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_the_header_and_not_its_value() {
        let fields = [("etag", "1"), ("set-cookie", "city=Z\u{fc}rich")];
        let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let warnings = Vec::from_iter(header_warnings(&Response { fields, ..Response::new(200) }));
        assert!(
            matches!(&warnings[..], [one] if one.contains("set-cookie") && !one.contains("city"))
        );
    }
}

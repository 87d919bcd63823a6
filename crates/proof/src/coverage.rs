//! The headers that an exchange covers. As in RFC 9110, public names call a header a *field*.

use crate::text::is_lower_token;
use thiserror::Error;

/// The request headers that every exchange covers if they are present, in this order.
pub const REQUEST_FIELDS: &[&str] = &[
    "content-type",
    "accept",
    "accept-language",
    "authorization",
    "cookie",
    "if-match",
    "if-none-match",
    "idempotency-key",
];

/// The response headers that every exchange covers if they are present, in this order.
pub const RESPONSE_FIELDS: &[&str] =
    &["content-type", "etag", "location", "cache-control", "set-cookie", "quorate-covers"];

/// The headers that a service's configuration adds to the standard covered ones.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Coverage {
    /// The request headers, in lower case and in the order of the exchange.
    pub request: Vec<String>,
    /// The response headers, in lower case and in the order of the exchange.
    pub response: Vec<String>,
}

/// Why a [`Coverage`] or a `Quorate-Covers` value is invalid.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum CoverageError {
    /// The name is not a lower-case header name.
    #[error("`{0}` is not a header name in lower case")]
    Name(String),
    /// Every exchange already covers this header, or it is reserved for Quorate.
    #[error("`{0}` is already covered, or is reserved for Quorate")]
    Reserved(String),
    /// The header is listed twice for the request, or twice for the response.
    #[error("`{0}` is listed twice")]
    Twice(String),
    /// A request header is listed after a response header.
    #[error("`{0};req` is listed after a response header; list request headers first")]
    Order(String),
}

impl CoverageError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Name(_) => "covers-name",
            Self::Reserved(_) => "covers-reserved",
            Self::Twice(_) => "covers-twice",
            Self::Order(_) => "covers-order",
        }
    }
}

impl Coverage {
    /// Parses a `Quorate-Covers` value, such as `x-api-key;req, x-total`.
    ///
    /// # Errors
    /// [`CoverageError`] if the value is not canonical, or if [`Self::check`] fails.
    pub fn parse(value: &str) -> Result<Self, CoverageError> {
        let mut coverage = Self::default();
        for item in value.split(", ") {
            match item.strip_suffix(";req") {
                Some(name) if !coverage.response.is_empty() => {
                    return Err(CoverageError::Order(name.to_owned()));
                }
                Some(name) => coverage.request.push(name.to_owned()),
                None => coverage.response.push(item.to_owned()),
            }
        }
        coverage.check()?;
        Ok(coverage)
    }

    /// Checks that a service may cover these headers.
    ///
    /// # Errors
    /// [`CoverageError`] if a name is not in lower case, is always covered, is reserved for
    /// Quorate, or appears twice in one list.
    pub fn check(&self) -> Result<(), CoverageError> {
        check_names(&self.request, REQUEST_FIELDS)?;
        check_names(&self.response, RESPONSE_FIELDS)
    }

    /// Returns the value of `Quorate-Covers`, or `None` if both lists are empty.
    #[must_use]
    pub fn header_value(&self) -> Option<String> {
        covers_value(&self.request, self.response.iter())
    }

    /// Returns all covered request headers, in the order of the exchange.
    pub fn request_fields(&self) -> impl Iterator<Item = &str> {
        REQUEST_FIELDS.iter().copied().chain(self.request.iter().map(String::as_str))
    }

    /// Returns all covered response headers, in the order of the exchange.
    pub fn response_fields(&self) -> impl Iterator<Item = &str> {
        RESPONSE_FIELDS.iter().copied().chain(self.response.iter().map(String::as_str))
    }
}

/// Returns the value of `Quorate-Covers` for these headers, or `None` if there are none.
pub(crate) fn covers_value<'a>(
    request: &'a [String],
    response: impl Iterator<Item = &'a String>,
) -> Option<String> {
    let mut out = String::new();
    let request = request.iter().map(|name| (name, ";req"));
    for (name, suffix) in request.chain(response.map(|name| (name, ""))) {
        if !out.is_empty() {
            out.push_str(", ");
        }
        out.push_str(name);
        out.push_str(suffix);
    }
    (!out.is_empty()).then_some(out)
}

fn check_names(names: &[String], always_covered: &[&str]) -> Result<(), CoverageError> {
    for (position, name) in names.iter().enumerate() {
        if !is_lower_token(name) {
            return Err(CoverageError::Name(name.clone()));
        }
        let is_reserved = name.starts_with("quorate-") || name == "content-digest";
        if is_reserved || always_covered.contains(&name.as_str()) {
            return Err(CoverageError::Reserved(name.clone()));
        }
        if names.iter().take(position).any(|earlier| earlier == name) {
            return Err(CoverageError::Twice(name.clone()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_covers_header_round_trips() {
        for text in ["x-api-key;req, x-total", "x-total", "x-a;req", "x-a;req, x-b;req, x-a, x-b"] {
            let coverage = Coverage::parse(text).unwrap();
            assert_eq!(coverage.header_value().as_deref(), Some(text));
        }
        assert_eq!(Coverage::default().header_value(), None);
    }

    #[test]
    fn a_non_canonical_covers_header_is_refused() {
        for (text, code) in [
            ("", "covers-name"),
            ("x-a,x-b", "covers-name"),
            ("x-a, ", "covers-name"),
            ("X-A", "covers-name"),
            ("x-a ;req", "covers-name"),
            ("x-a;res", "covers-name"),
            ("x-a, x-b;req", "covers-order"),
            ("x-a, x-a", "covers-twice"),
            ("x-a;req, x-a;req", "covers-twice"),
            ("quorate-foo", "covers-reserved"),
            ("content-digest;req", "covers-reserved"),
            ("content-type;req", "covers-reserved"),
            ("etag", "covers-reserved"),
        ] {
            assert_eq!(Coverage::parse(text).map_err(|error| error.code()), Err(code), "{text:?}");
        }
    }
}

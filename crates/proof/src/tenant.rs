//! Finds the tenant of a request.
//!
//! ```text
//! # quorate-tenant/1 path /shops/{tenant}
//! # quorate-shared/1 /static/*
//! ```
//!
//! A request without a tenant has the empty one if its path is a *shared route*. Otherwise no group
//! serves it, because a list of all shops would be proven but incomplete.

pub use crate::path::lenient_segments;

use crate::{
    Comment, CommentKind,
    client_signature::signs_header,
    coverage::REQUEST_FIELDS,
    hardening::Hardening,
    path::{is_ambiguous, percent_decode, possible_segments},
    verify::single_header,
};
use quorate_types::{Refusal, Request};

use thiserror::Error;

const PLACEHOLDER: &str = "{tenant}";

/// Where a request names its tenant, and which paths need none.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TenantRule {
    source: Source,
    shared: Vec<String>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
enum Source {
    /// The segment after this prefix.
    Path(String),
    Header(String),
}

/// Why a tenant rule is invalid.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum TenantRuleError {
    /// The place of the tenant is invalid.
    #[error(
        "{0:?} names no tenant: expected `path:/PREFIX/{{tenant}}` with nothing after it, or \
         `header:NAME` with a header of the service's own"
    )]
    Source(String),
    /// A shared route is invalid.
    #[error("{0:?} is no shared route: expected a path without a query, which may end in `*`")]
    Route(String),
}

impl Source {
    fn parse((kind, value): (&str, &str)) -> Option<Self> {
        match kind {
            "path" => {
                let prefix = value.strip_suffix(PLACEHOLDER).filter(|it| it.ends_with('/'))?;
                let is_plain = |it: &str| {
                    !matches!(it, "" | "." | "..") && consists_of(it.as_bytes(), b"._~-")
                };
                prefix
                    .strip_prefix('/')?
                    .split_terminator('/')
                    .all(is_plain)
                    .then(|| Self::Path(prefix.to_owned()))
            }
            "header" => {
                let is_name = value.starts_with(|it: char| it.is_ascii_lowercase())
                    && value.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'));
                (is_name && !REQUEST_FIELDS.contains(&value))
                    .then(|| Self::Header(value.to_owned()))
            }
            _ => None,
        }
    }
}

/// Whether a text has only letters, digits and these other characters.
fn consists_of(text: &[u8], others: &[u8]) -> bool {
    text.iter().all(|it| it.is_ascii_alphanumeric() || others.contains(it))
}

fn is_route(route: &str) -> bool {
    let literal = route.strip_suffix('*').unwrap_or(route);
    literal.starts_with('/')
        && literal.bytes().all(|it| it.is_ascii_graphic() && !b"?#*".contains(&it))
}

impl TenantRule {
    /// Parses `path:/shops/{tenant}` or `header:NAME`, with the shared routes.
    ///
    /// # Errors
    /// [`TenantRuleError`] with the invalid text.
    pub fn parse(by: &str, shared: &[String]) -> Result<Self, TenantRuleError> {
        let lowered = by.to_ascii_lowercase();
        let text = if lowered.starts_with("header:") { &lowered } else { by };
        let source = text
            .split_once(':')
            .and_then(Source::parse)
            .ok_or_else(|| TenantRuleError::Source(by.to_owned()))?;
        match shared.iter().find(|it| !is_route(it)) {
            Some(route) => Err(TenantRuleError::Route(route.clone())),
            None => Ok(Self { source, shared: shared.to_vec() }),
        }
    }

    /// Reads the rule in a group's policy. The error is the number of an invalid line.
    pub(crate) fn of_policy(text: &str) -> Result<Option<Self>, usize> {
        let mut source = None;
        let mut shared = Vec::new();
        let mut shared_at = None;
        for comment in Comment::all(text) {
            let number = comment.number;
            if comment.is(CommentKind::TENANT) {
                let words = comment.value().and_then(|it| it.split_once(' '));
                if source.is_some() {
                    return Err(number);
                }
                source = Some(words.and_then(Source::parse).ok_or(number)?);
            } else if comment.is(CommentKind::SHARED) {
                shared.push(comment.value().filter(|it| is_route(it)).ok_or(number)?.to_owned());
                shared_at = Some(number);
            }
        }
        match source {
            Some(source) => Ok(Some(Self { source, shared })),
            None => shared_at.map_or(Ok(None), Err),
        }
    }

    /// Returns the rule's lines in a policy.
    #[must_use]
    pub fn policy_lines(&self) -> String {
        let mut out = CommentKind::TENANT.line(self.place());
        for route in &self.shared {
            out += &CommentKind::SHARED.line(route);
        }
        out
    }

    /// Returns `path /shops/{tenant}` or `header NAME`.
    #[must_use]
    pub fn place(&self) -> String {
        match &self.source {
            Source::Path(prefix) => format!("path {prefix}{PLACEHOLDER}"),
            Source::Header(name) => format!("header {name}"),
        }
    }

    /// The header that names the tenant, unless the path does.
    #[must_use]
    pub fn header(&self) -> Option<&str> {
        match &self.source {
            Source::Path(_) => None,
            Source::Header(name) => Some(name),
        }
    }

    fn shared_routes(&self, path: &str) -> impl Iterator<Item = &String> {
        self.shared.iter().filter(move |route| {
            route.strip_suffix('*').map_or(*route == path, |it| path.starts_with(it))
        })
    }

    /// Returns a request's tenant, or `None` if no group serves it.
    #[must_use]
    pub fn tenant(&self, path: &str, fields: &[(String, String)]) -> Option<Vec<u8>> {
        let named = match &self.source {
            Source::Path(prefix) => segment_after(prefix, path),
            Source::Header(name) => single_header(fields, name).ok()?.unwrap_or_default(),
        };
        (!named.is_empty() || self.shared_routes(path).next().is_some())
            .then(|| percent_decode(named))
    }

    /// Returns the tenant of a request that may be ordered.
    ///
    /// # Errors
    /// A [`Refusal`] if it has none, if a program might read another one, or if anybody could
    /// change it without breaking the client's signature.
    pub fn check(&self, request: &Request, is_program: bool) -> Result<Vec<u8>, Refusal> {
        self.check_under(Hardening::V1, request, is_program)
    }

    /// Like [`Self::check`], for replicas. Those of an older chain must admit what earlier releases
    /// admit.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub fn check_under(
        &self,
        hardening: Hardening,
        request: &Request,
        is_program: bool,
    ) -> Result<Vec<u8>, Refusal> {
        if is_program && hardening >= Hardening::V1 && self.may_hide_tenant(&request.path) {
            let detail = "a program might read a tenant in this path, where the gateway sees none";
            return Err(Refusal::new(400, "tenant-ambiguous", detail));
        }
        let tenant = self.tenant(&request.path, &request.fields);
        if is_program {
            self.check_is_clear(&request.path, tenant.as_deref().unwrap_or_default())
                .map_err(|detail| Refusal::new(400, "tenant-ambiguous", detail))?;
        }
        if let Some(name) = self.header()
            && let Some(signature) = &request.signature
            && request.field(name).is_some()
            && !signs_header(signature, name)
        {
            let detail = format!("the signature must cover the header {name}");
            return Err(Refusal::new(401, "signature-uncovered", detail));
        }
        tenant.ok_or_else(|| {
            let detail = format!("the request needs a tenant, in the {}", self.place());
            Refusal::new(400, "tenant-missing", detail)
        })
    }

    /// Whether a path without a tenant gets one if a server drops some of its segments.
    fn may_hide_tenant(&self, path: &str) -> bool {
        let Source::Path(prefix) = &self.source else { return false };
        segment_after(prefix, path).is_empty() && is_ambiguous(path) && {
            let mut rest = possible_segments(path).into_iter();
            let has_prefix = lenient_segments(prefix).iter().all(|part| rest.any(|it| it == *part));
            has_prefix && rest.next().is_some()
        }
    }

    fn check_is_clear(&self, path: &str, tenant: &[u8]) -> Result<(), &'static str> {
        let segments = lenient_segments(path);
        if segments.iter().any(|it| it == "." || it == "..") {
            return Err("the path has a dot segment");
        }
        let mut is_spelt_out = false;
        if let Source::Path(prefix) = &self.source {
            let lenient =
                segments.strip_prefix(&lenient_segments(prefix)[..]).and_then(<[_]>::first);
            if lenient.map_or("", String::as_str) != String::from_utf8_lossy(tenant).to_lowercase()
            {
                return Err("a program might read another tenant in this path than the gateway");
            }
            // Under `/{tenant}`, a file such as `/favicon.ico` takes the place of a tenant.
            let segment = segment_after(prefix, path);
            is_spelt_out = !segment.contains('*')
                && self.shared_routes(path).any(|it| segment_after(prefix, it) == segment);
        }
        match is_spelt_out || consists_of(tenant, b"-_") {
            true => Ok(()),
            false => Err("a tenant may have only ASCII letters, digits, `-` and `_`"),
        }
    }
}

fn segment_after<'a>(prefix: &str, path: &'a str) -> &'a str {
    path.strip_prefix(prefix).and_then(|rest| rest.split('/').next()).unwrap_or_default()
}

//! Decides as whom a request reaches a program with the rule `users`, and with which headers.
//!
//! A faulty organisation signs whatever it likes, and has read every cookie, token and key of the
//! program. So the key alone decides how a name begins, and no other credential passes.
//!
//! | request | sender |
//! |---|---|
//! | a listed key has signed it with `Signed-User` | that person, or 400 for a bad name |
//! | exactly a probe, or a request to the outbox | a replica, and nothing changes |
//! | any other `GET` or `HEAD` of a public route, without a body | a visitor, without cookies |
//! | the rest | nobody: 403 |
//!
//! Admission has verified the signature, and execution has refused a repeated or an old one.
//! Logs replay through all of this, including the texts of the refusals.

mod cookies;

pub(crate) use cookies::CookieTable;

use quorate_proof::{
    PublicUrl,
    client_signature::signed_components,
    request_rules::SIGNER,
    users::{
        NAME_RULE, SIGNED_USER, always_passes, cookie_of, cookies_in, is_name, plain_cookie_of,
    },
};
use quorate_replica::{outbox::OutboxRequest, reads::is_start_probe};
use quorate_types::{Index, PublicKey, Request, Response};
use quorate_version::{Behaviour, UserRules, route, rules::users::parse_key};
use std::{borrow::Cow, collections::HashMap};

/// The person as whom the doctor calls, unless a request names another.
pub const DOCTOR: &str = "doctor";

const UNSIGNED: &str = "this service takes only requests that an organisation has signed; open it \
    at your own organisation's address, whose sign-on must send your name";
const UNKNOWN_KEY: &str = "the running version does not list the key that has signed this request; \
    tell your organisation's operator";
const NO_NAME: &str = "the signature does not cover a person's name in Signed-User";

/// A version's rules, in the form that calls need.
#[derive(Debug)]
pub(crate) struct Users {
    rules: UserRules,
    public: Vec<String>,
    base_url: Option<PublicUrl>,
    /// Each key's organisation, with its URL.
    keys: HashMap<PublicKey, (String, PublicUrl)>,
}

/// Who sends a request.
#[derive(Debug)]
pub(crate) enum Sender<'a> {
    Replica,
    Visitor,
    Person(Person<'a>),
}

#[derive(Debug)]
pub(crate) struct Person<'a> {
    organisation: &'a str,
    /// It begins with the organisation's.
    name: String,
    /// Where the person reaches the service.
    url: PublicUrl,
    /// The headers that the organisation has signed.
    signed: Cow<'a, [&'a str]>,
}

/// What the program sees of a request, besides its target and its body.
pub(crate) struct Head<'a> {
    pub(crate) url: Option<PublicUrl>,
    pub(crate) headers: Cow<'a, [(String, String)]>,
}

impl Users {
    /// The rules must have been checked.
    pub(crate) fn new(rules: UserRules) -> Self {
        let mut keys = HashMap::new();
        for (name, organisation) in &rules.organisations {
            let Some(url) = PublicUrl::parse(&organisation.url) else { continue };
            let parsed = organisation.keys.iter().filter_map(|key| parse_key(key));
            keys.extend(parsed.map(|key| (key, (name.clone(), url.clone()))));
        }
        let public = rules.public.iter().cloned().collect();
        let base_url = rules.base_url.as_deref().and_then(PublicUrl::parse);
        Self { rules, public, base_url, keys }
    }

    pub(crate) fn has_organisation(&self, name: &str) -> bool {
        self.rules.organisations.contains_key(name)
    }

    /// Returns the sender, or else the response that replaces the program's.
    pub(crate) fn sender_of<'a>(&'a self, request: &'a Request) -> Result<Sender<'a>, Response> {
        let signature = request.signature.as_ref();
        let listed = signature.and_then(|signature| self.keys.get(&signature.key));
        if let Some((organisation, url)) = listed
            && let Some(signed) = signature.and_then(signed_components)
            && signed.contains(&SIGNED_USER)
            && let Some(name) = request.field(SIGNED_USER)
        {
            if !is_name(name) {
                return Err(refusal(request, 400, "user-name", NAME_RULE));
            }
            let name = format!("{organisation}.{name}");
            return Ok(Sender::Person(Person { organisation, name, url: url.clone(), signed }));
        }
        if is_start_probe(request) || OutboxRequest::parse(request).is_some() {
            return Ok(Sender::Replica);
        }
        let is_read = matches!(&*request.method, "GET" | "HEAD") && request.body.is_empty();
        if is_read && route::is_read_path(&self.public, &request.path) {
            return Ok(Sender::Visitor);
        }
        let reason = match (signature, listed) {
            (None, _) => UNSIGNED,
            (Some(_), None) => UNKNOWN_KEY,
            (Some(_), Some(_)) => NO_NAME,
        };
        Err(refusal(request, 403, "user-required", reason))
    }

    /// Returns a person of the first organisation, who has reached the doctor at this URL.
    pub(crate) fn doctor<'a>(&'a self, request: &'a Request, url: PublicUrl) -> Sender<'a> {
        let organisation = self.rules.organisations.keys().next().map_or("", String::as_str);
        let name = format!("{organisation}.{}", request.field(SIGNED_USER).unwrap_or(DOCTOR));
        let signed = request.fields.iter().map(|(name, _value)| name.as_str()).collect();
        Sender::Person(Person { organisation, name, url, signed })
    }

    /// Removes all that could identify anybody else, and names the person.
    pub(crate) fn filter<'a>(
        &self,
        sender: &Sender<'_>,
        head: Head<'a>,
        cookies: &CookieTable,
    ) -> Head<'a> {
        let passes = |name: &str| always_passes(name) || self.rules.headers.contains(name);
        let person = match sender {
            Sender::Replica => return head,
            Sender::Visitor => {
                let kept = head.headers.iter().filter(|(name, _value)| passes(name));
                let headers = kept.cloned().collect();
                return Head { url: self.base_url.clone().or(head.url), headers };
            }
            Sender::Person(person) => person,
        };
        let url = self.base_url.as_ref().unwrap_or(&person.url);
        let mut headers = vec![(self.rules.header.clone(), person.name.clone())];
        for (name, value) in head.headers.iter() {
            let value = match name.as_str() {
                SIGNER => Some(value.clone()),
                name if !person.signed.contains(&name) => None,
                "cookie" => person.own_cookies(value, cookies),
                name if !passes(name) => None,
                "origin" | "referer" | "destination" => Some(person.url.replace_in(value, url)),
                _ => Some(value.clone()),
            };
            headers.extend(value.map(|value| (name.clone(), value)));
        }
        Head { url: Some(url.clone()), headers: headers.into() }
    }

    /// Leads a person back to the organisation's URL. A visitor gets no cookie, which would replace
    /// that of the person whose browser has asked for a public file.
    pub(crate) fn finish(&self, sender: &Sender<'_>, response: &mut Response) {
        match (sender, &self.base_url) {
            (Sender::Visitor, _) => response.fields.retain(|(name, _value)| name != "set-cookie"),
            (Sender::Person(person), Some(base_url)) => {
                for (name, value) in &mut response.fields {
                    if matches!(name.as_str(), "location" | "content-location") {
                        *value = base_url.replace_in(value, &person.url);
                    }
                }
            }
            _ => {}
        }
    }
}

impl Sender<'_> {
    /// Notes the cookies in the response of an entry. Returns the names of those that will not come
    /// back.
    pub(crate) fn note_cookies(
        &self,
        (entry, response): (Index, &Response),
        behaviour: Behaviour,
        cookies: &mut CookieTable,
    ) -> Vec<String> {
        let mut dropped = Vec::new();
        let Self::Person(person) = self else { return dropped };
        let read = if behaviour.returns_more_cookies { cookie_of } else { plain_cookie_of };
        let lines = response.fields.iter().filter(|(name, _value)| name == "set-cookie");
        for (_name, line) in lines.filter(|_line| counts_cookies(response)) {
            match read(line) {
                Some(cookie) => cookies.add(entry, person.organisation, &person.name, &cookie),
                None => dropped.extend(line.split_once('=').map(|(name, _rest)| name.to_owned())),
            }
        }
        dropped
    }
}

/// A replay may leave out a refusal under load. The replicas' own errors have these statuses too.
pub(crate) fn counts_cookies(response: &Response) -> bool {
    !matches!(response.status, 408 | 429 | 500..)
}

impl Person<'_> {
    fn own_cookies(&self, header: &str, cookies: &CookieTable) -> Option<String> {
        let is_own = |cookie: &&str| cookies.has(self.organisation, &self.name, cookie);
        let own = Vec::from_iter(cookies_in(header).filter(is_own));
        (!own.is_empty()).then(|| own.join("; "))
    }
}

/// A proof covers this response, so no gateway could turn it into a page. No text is a client's.
fn refusal(request: &Request, status: u16, code: &str, reason: &str) -> Response {
    if !request.field("accept").is_some_and(|types| types.contains("text/html")) {
        return Response::problem(status, code, reason);
    }
    let page = format!(
        "<!doctype html>\n<html lang=en>\n<meta name=viewport content=\"width=device-width\">\n\
         <title>Not signed on</title>\n<h1>Not signed on</h1>\n\
         <p>The site does not know who you are, so nothing was shown or saved.</p>\n\
         <p><small>{reason} (<code>{code}</code>)</small></p>\n</html>\n"
    );
    Response::new(status).with_body("text/html; charset=utf-8", page)
}

#[cfg(test)]
mod tests;

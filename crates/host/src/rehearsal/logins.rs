//! Logs in again for a probe whose session has ended with the restart.
//!
//! Sessions in memory, a new key for cookies and an emptied table of users all take a probe's
//! access. Only the last is a loss, and only then the logged login fails.

use super::{
    credentials::{
        Credential, cookies, credentials, identity, set_cookies, texts_of, unwrap_token, wrap_token,
    },
    marks::{has_succeeded, is_write},
    probes::{ENTRIES_MAX, LoggedCalls},
    routes::is_login_path,
    values::values,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_types::{Exchange, Index, Request, Response};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// How many requests before a login are repeated, because they issued its own tokens.
const PREPARATIONS_MAX: usize = 2;

/// How many credentials a search follows at once.
const WANTED_MAX: usize = 64;

/// The lengths of the text before a token by which it is looked for in a new response.
const CONTEXT_LENGTHS: [usize; 4] = [64, 24, 12, 6];

/// What browsers escape in a form.
const FORM_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'*');

/// The logged requests that gave a probe its credentials.
#[derive(Debug)]
pub(super) struct Login {
    /// The oldest comes first.
    pub(super) steps: Vec<LoginStep>,
    /// Otherwise it may be any write. Repeating that could bring lost data back.
    pub(super) looks_like_one: bool,
}

#[derive(Debug)]
pub(super) struct LoginStep {
    pub(super) entry: Index,
    pub(super) exchange: Exchange,
    /// What later requests took from its response.
    issued: BTreeSet<Credential>,
}

impl Login {
    /// Searches these entries for the login behind a request, the newest first.
    pub(super) fn find(
        log: &impl LoggedCalls,
        entries: Range<u64>,
        request: &Request,
    ) -> Option<Self> {
        let last = find_last_step(log, entries.clone(), request)?;
        let mut wanted = credentials(&last.exchange.request);
        let earlier = log.calls_from_newest(entries.start..last.entry.0);
        let mut steps = vec![last];
        for (entry, exchange) in earlier {
            if wanted.is_empty() || steps.len() > PREPARATIONS_MAX {
                break;
            }
            let issued = take_issued(&mut wanted, &exchange);
            if !issued.is_empty() {
                wanted.extend(credentials(&exchange.request));
                steps.insert(0, LoginStep { entry, exchange, issued });
            }
        }
        // A page after the login may have shown the token.
        let last_write = steps.iter().rfind(|step| is_write(&step.exchange.request));
        let looks_like_one = last_write.is_some_and(|step| is_login(&step.exchange));
        Some(Self { steps, looks_like_one })
    }

    /// Like [`Self::find`], but also fetches the form whose token a write has.
    pub(super) fn find_with_form(
        log: &impl LoggedCalls,
        entries: Range<u64>,
        write: &Request,
    ) -> Option<Self> {
        let mut login = Self::find(log, entries.clone(), write);
        let mut wanted = &credentials(write) - &identity(write);
        for (entry, exchange) in log.calls_from_newest(entries).take(ENTRIES_MAX as usize) {
            if wanted.is_empty() {
                break;
            }
            let issued = take_issued(&mut wanted, &exchange);
            if issued.is_empty() || is_write(&exchange.request) {
                continue;
            }
            let Self { steps, .. } =
                login.get_or_insert(Self { steps: Vec::new(), looks_like_one: false });
            match steps.binary_search_by_key(&entry, |step| step.entry) {
                Ok(known) => steps[known].issued.extend(issued),
                Err(position) => steps.insert(position, LoginStep { entry, exchange, issued }),
            }
        }
        login
    }
}

/// Follows a request's credentials back through the log, because some programs replace a cookie
/// with every response.
fn find_last_step(
    log: &impl LoggedCalls,
    entries: Range<u64>,
    request: &Request,
) -> Option<LoginStep> {
    let mut wanted = identity(request);
    let mut first_issuer = None;
    // PHP issues the cookie with the form, and the login only carries it.
    let mut carrying_login = None;
    for (entry, exchange) in log.calls_from_newest(entries) {
        if wanted.is_empty() || wanted.len() > WANTED_MAX {
            break;
        }
        let issued = take_issued(&mut wanted, &exchange);
        if issued.is_empty() {
            if carrying_login.is_none()
                && is_login(&exchange)
                && !identity(&exchange.request).is_disjoint(&wanted)
            {
                carrying_login = Some(LoginStep { entry, exchange, issued });
            }
            continue;
        }
        let has_token = issued.iter().any(|issued| matches!(issued, Credential::Token(_)));
        if has_token || is_login(&exchange) {
            return Some(LoginStep { entry, exchange, issued });
        }
        wanted.extend(identity(&exchange.request));
        first_issuer.get_or_insert(LoginStep { entry, exchange, issued });
    }
    carrying_login.or(first_issuer)
}

fn take_issued(wanted: &mut BTreeSet<Credential>, exchange: &Exchange) -> BTreeSet<Credential> {
    let (issued, others) = std::mem::take(wanted)
        .into_iter()
        .partition(|credential| credential.is_issued_by(exchange));
    *wanted = others;
    issued
}

pub(super) fn is_login(Exchange { request, response }: &Exchange) -> bool {
    let is_password = |name: &str| ["pass", "pwd"].iter().any(|part| name.contains(part));
    let has_password =
        || values(request).iter().any(|field| is_password(&field.name.to_ascii_lowercase()));
    is_write(request) && has_succeeded(response) && (is_login_path(&request.path) || has_password())
}

/// The credentials that a repeated login has got.
#[derive(Debug, Default)]
pub(super) struct NewCredentials {
    cookies: BTreeMap<String, String>,
    /// The new value for each old one.
    tokens: BTreeMap<String, String>,
    /// Whether the logged cookies are left out, so that no old session can lend its access.
    is_new_client: bool,
}

impl NewCredentials {
    pub(super) fn of_new_client() -> Self {
        Self { is_new_client: true, ..Self::default() }
    }

    /// Returns credentials with which a request has no valid ones.
    pub(super) fn instead_of(request: &Request) -> Self {
        let spoil = |credential| match credential {
            Credential::Token(old) => Some((old, "none".to_owned())),
            _ => None,
        };
        let tokens = identity(request).into_iter().filter_map(spoil).collect();
        Self { tokens, ..Self::of_new_client() }
    }

    /// Takes the response to a repeated step. Returns whether the step has worked again.
    pub(super) fn learn(&mut self, step: &LoginStep, response: &Response) -> bool {
        let logged = &step.exchange.response;
        let set = BTreeMap::from_iter(set_cookies(response));
        for (name, value) in &set {
            self.cookies.insert((*name).to_owned(), (*value).to_owned());
        }
        for credential in &step.issued {
            match credential {
                // A client whose cookie is still good may get no new one.
                Credential::Cookie { name, .. } => {
                    let was_sent =
                        cookies(&step.exchange.request).any(|(sent, _value)| sent == name);
                    if !was_sent && !set.contains_key(name.as_str()) {
                        return false;
                    }
                }
                Credential::Token(old) | Credential::FormToken(old) => {
                    let Some(new) = find_replacement(old, logged, response) else { return false };
                    self.tokens.insert(old.clone(), new.to_owned());
                }
                Credential::Person(..) => {}
            }
        }
        response.status == logged.status
    }

    /// Returns a request with the new values in place of the old ones.
    pub(super) fn apply(&self, old: &Request) -> Request {
        let mut request = old.clone();
        let mut jar = BTreeMap::new();
        if !self.is_new_client {
            jar.extend(cookies(old));
        }
        jar.extend(self.cookies.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        request.fields.retain(|(name, _value)| name != "cookie");
        let tokens = self.replacements_in(old);
        for (_name, value) in &mut request.fields {
            *value = replace(value, &tokens);
        }
        if !jar.is_empty() {
            let pairs = Vec::from_iter(jar.iter().map(|(name, value)| format!("{name}={value}")));
            request.fields.push(("cookie".to_owned(), pairs.join("; ")));
        }
        request.query = replace(&request.query, &tokens);
        if let Ok(body) = str::from_utf8(&old.body) {
            request.body = replace(body, &tokens).into();
        }
        request
    }

    /// Adds new values for the tokens of a request that wrap a replaced one.
    fn replacements_in(&self, request: &Request) -> BTreeMap<String, String> {
        let mut tokens = self.tokens.clone();
        for credential in identity(request) {
            if let Credential::Token(old) = credential
                && let Some(text) = unwrap_token(&old)
            {
                tokens.entry(old).or_insert_with(|| wrap_token(&replace(&text, &self.tokens)));
            }
        }
        tokens
    }
}

fn replace(text: &str, tokens: &BTreeMap<String, String>) -> String {
    let encode = |token: &str| utf8_percent_encode(token, FORM_ESCAPES).to_string();
    let mut text = text.to_owned();
    for (old, new) in tokens {
        text = if text.contains(old) {
            text.replace(old, new)
        } else {
            text.replace(&encode(old), &encode(new))
        };
    }
    text
}

/// Returns what a new response has where the logged one had a token.
fn find_replacement<'a>(old: &str, logged: &Response, new: &'a Response) -> Option<&'a str> {
    let (before, after) = texts_of(logged).find_map(|text| text.split_once(old))?;
    let end = after.chars().next();
    let is_end = |character: char| Some(character) == end || character.is_whitespace();
    for length in CONTEXT_LENGTHS {
        let start = before.char_indices().rev().take(length).last();
        let context = &before[start.map_or(0, |(start, _character)| start)..];
        let found = texts_of(new).find_map(|text| {
            let (_before, rest) = text.split_once(context)?;
            rest.split(is_end).next().filter(|token| !token.is_empty())
        });
        if found.is_some() {
            return found;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rehearsal::tests::request;

    const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");

    fn answer(status: u16, cookie: &str, body: &str) -> Response {
        let response = Response { body: body.to_owned().into(), ..Response::new(status) };
        if cookie.is_empty() { response } else { response.with_field("set-cookie", cookie) }
    }

    fn logged(line: &str, (cookie, body): (&str, &str), response: Response) -> Exchange {
        Exchange { request: request(line, &[("cookie", cookie), FORM], body).into(), response }
    }

    fn find(log: &Vec<Exchange>, probe: &Request) -> Option<Login> {
        Login::find(log, 0..log.len() as u64, probe)
    }

    fn entries(login: &Login) -> Vec<u64> {
        login.steps.iter().map(|step| step.entry.0).collect()
    }

    #[test]
    fn a_form_is_fetched_and_sent_again_although_the_cookie_has_changed_since() {
        let form = |token| format!("<form>\n<input name=\"csrf_token\" value=\"{token}\">");
        let log = vec![
            logged("GET /login", ("", ""), answer(200, "s=1; Path=/", &form("a+b=c"))),
            logged("POST /login", ("s=1", "pw=x&csrf_token=a%2Bb%3Dc"), answer(302, "s=2", "")),
            logged("POST /teas", ("s=2", "name=oolong"), answer(302, "s=3", "")),
        ];
        let probe = request("GET /teas", &[("cookie", "theme=dark; s=3")], "");
        let login = find(&log, &probe).unwrap();
        assert_eq!((entries(&login), login.looks_like_one), (vec![0, 1], true));
        let mut new = NewCredentials::default();
        assert!(new.learn(&login.steps[0], &answer(200, "s=7", &form("d/e"))));
        let repeated = new.apply(&log[1].request);
        assert_eq!(repeated.field("cookie"), Some("s=7"));
        assert_eq!(repeated.body, "pw=x&csrf_token=d%2Fe");
        assert!(!new.learn(&login.steps[1], &answer(200, "", "wrong password")));
        assert!(new.learn(&login.steps[1], &answer(302, "s=8", "")));
        assert_eq!(new.apply(&probe).field("cookie"), Some("s=8; theme=dark"));
    }

    #[test]
    fn a_login_that_only_carries_its_cookie_is_found() {
        let log = vec![
            logged("GET /", ("", ""), answer(200, "id=1", "")),
            logged("POST /", ("id=1", "password=wrong"), answer(200, "", "")),
            logged("POST /", ("id=1", "password=right"), answer(302, "", "")),
        ];
        let login = find(&log, &request("GET /", &[("cookie", "id=1")], "")).unwrap();
        assert_eq!(entries(&login), [0, 2]);
        assert!(find(&log, &request("GET /", &[("cookie", "id=2")], "")).is_none());
    }

    #[test]
    fn a_token_is_replaced_inside_base64() {
        let header = |token| format!("Basic {}", wrap_token(&format!("alice:{token}")));
        let [old, new] = ["0123456789abcdef", "fedcba9876543210"];
        let probe = request("GET /", &[("authorization", &header(old))], "");
        let echo = Exchange { request: probe.clone().into(), response: answer(200, "", old) };
        let log = vec![logged("POST /login", ("", ""), answer(200, "", old)), echo];
        let login = find(&log, &probe).unwrap();
        assert_eq!(entries(&login), [0]);
        let mut credentials = NewCredentials::default();
        assert!(credentials.learn(&login.steps[0], &answer(200, "", new)));
        assert_eq!(credentials.apply(&probe).field("authorization"), Some(&*header(new)));
    }

    #[test]
    fn a_write_gets_the_new_token_of_its_form() {
        let form = |token| format!("<input name=\"csrf_token\" value=\"{token}\">");
        let log = vec![logged("GET /form", ("", ""), answer(200, "", &form("old-one")))];
        let write = request("POST /form", &[FORM], "csrf_token=old-one");
        let login = Login::find_with_form(&log, 0..1, &write).unwrap();
        let mut credentials = NewCredentials::default();
        assert!(credentials.learn(&login.steps[0], &answer(200, "", &form("new-one"))));
        assert_eq!(credentials.apply(&write).body, "csrf_token=new-one");
    }

    #[test]
    fn a_token_is_replaced_whether_it_is_a_member_or_the_whole_body() {
        let probe = request("GET /", &[("authorization", "Bearer old.token")], "");
        for body in [r#"{"id":17,"jwt":"TOKEN","ttl":5}"#, "TOKEN", "TOKEN\n"] {
            let with = |token| answer(200, "", &body.replace("TOKEN", token));
            let log = vec![logged("POST /keys", ("", ""), with("old.token"))];
            let login = find(&log, &probe).unwrap();
            let mut new = NewCredentials::default();
            assert!(new.learn(&login.steps[0], &with("a-new.one")) && !login.looks_like_one);
            assert_eq!(new.apply(&probe).field("authorization"), Some("Bearer a-new.one"));
        }
    }
}

//! Recognises the requests of browsers, and shows a person a refusal as a page.
//!
//! A browser's request has `Sec-Fetch-Dest`, or a `Sec-Fetch-Mode` other than `cors`. It has no
//! `Idempotency-Key`, signature, `Quorate-Read` or `Prefer: proof`. It gets a refusal as a page if
//! its mode is `navigate`.

use crate::{
    limits::HOPS,
    response::{Reply, preferences_in},
};
use http::{
    HeaderMap, HeaderValue, Method,
    header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE},
    request::Parts,
};
use quorate_proof::{idempotency, read::READ};
use quorate_types::Refusal;

/// Ends the detail of a refusal whose request the replica has never passed on.
pub const NOT_TAKEN: &str = "; the request was not taken";

/// Whether nobody verifies the response to a request with these headers, in lower case. Node's
/// `fetch` sends only `Sec-Fetch-Mode: cors`. A router verifies what it has forwarded.
pub fn is_browser_request<'a>(headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> bool {
    let mut is_browser = false;
    for (name, value) in headers {
        match name {
            "sec-fetch-dest" => is_browser = true,
            "sec-fetch-mode" => is_browser |= value != "cors",
            idempotency::HEADER | READ | HOPS | "signature" => return false,
            "prefer" if preferences_in(value).any(|it| it.0.eq_ignore_ascii_case("proof")) => {
                return false;
            }
            _ => {}
        }
    }
    is_browser
}

pub(crate) fn is_from_browser(headers: &HeaderMap) -> bool {
    let lines = headers.iter();
    is_browser_request(lines.map(|(name, value)| (name.as_str(), value.to_str().unwrap_or(""))))
}

/// Whether the browser will show the response itself, and not hand it to a script.
pub(crate) fn is_navigation(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate") && is_from_browser(headers)
}

/// Replaces a refusal's problem document.
pub(crate) fn as_page(
    (mut response, _problem): Reply,
    refusal: &Refusal,
    head: &Parts,
    was_passed_on: bool,
) -> Reply {
    let may_have_effect =
        was_passed_on && refusal.code != "overloaded" && !refusal.detail.ends_with(NOT_TAKEN);
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    let is_passing = refusal.status >= 500 || refusal.retry_after_s.is_some();
    let advice = match (is_read, is_passing) {
        (true, true) => "The site cannot answer right now. Please reload this page in a moment.",
        (true, false) => "The site cannot answer this request.",
        _ if may_have_effect => {
            "What you sent may have been saved. Please check that before you send it again."
        }
        (false, true) => "Nothing was saved. Please send it again in a moment.",
        (false, false) => "Nothing was saved, because the site cannot take this request.",
    };
    let title = response.status().canonical_reason().unwrap_or("Refused");
    let detail = html_escape::encode_text(&refusal.detail);
    let page = format!(
        "<!doctype html>\n<html lang=en>\n<meta name=viewport content=\"width=device-width\">\n\
         <title>{title}</title>\n<h1>{title}</h1>\n<p>{advice}</p>\n\
         <p><small>{detail} (<code>{}</code>)</small></p>\n</html>\n",
        refusal.code
    );
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'"));
    (response, page.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codes, response::problem};

    #[test]
    fn a_client_that_may_verify_is_no_browser() {
        for (lines, expected) in [
            ("sec-fetch-mode:navigate", true),
            ("sec-fetch-mode:cors|sec-fetch-dest:empty|prefer:wait=5", true),
            ("sec-fetch-mode:cors", false),
            ("accept:text/html", false),
            ("sec-fetch-dest:empty|idempotency-key:k", false),
            ("signature:s|sec-fetch-dest:empty", false),
            ("sec-fetch-dest:empty|quorate-read:current", false),
            ("quorate-forwarded:1|sec-fetch-dest:empty", false),
            ("sec-fetch-dest:empty|prefer:wait=5, Proof=inline", false),
        ] {
            let headers = lines.split('|').map(|line| line.split_once(':').unwrap());
            assert_eq!(is_browser_request(headers), expected, "{lines}");
        }
    }

    #[test]
    fn a_page_says_whether_to_send_a_form_again_and_keeps_a_clients_text_as_text() {
        for (method, code, was_passed_on, advice) in [
            ("GET", codes::CERTIFY_TIMEOUT, true, "reload"),
            ("POST", codes::CERTIFY_TIMEOUT, true, "may have been saved"),
            ("POST", codes::OVERLOADED, true, "Nothing was saved. Please send it again"),
            ("POST", codes::NOT_READY, true, "Nothing was saved. Please send it again"),
            ("POST", codes::CLIENT_BUSY, false, "Nothing was saved. Please send it again"),
            ("POST", codes::BODY_TOO_LARGE, false, "Nothing was saved, because"),
        ] {
            let head = http::Request::builder().method(method).body(()).unwrap().into_parts().0;
            let end = if code == codes::NOT_READY { NOT_TAKEN } else { "" };
            let refusal = code.refusal(format!("<script>{end}"));
            let (response, page) = as_page(problem(&refusal), &refusal, &head, was_passed_on);
            let page = String::from_utf8(page.into()).unwrap();
            assert_eq!(response.status(), refusal.status);
            assert!(page.contains(advice) && page.contains(code.name), "{page}");
            assert!(page.contains("&lt;script&gt;"), "{page}");
        }
    }
}

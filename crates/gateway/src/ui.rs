//! Serves `/ui`, which shows a replica's or sequencer's status and verifies exchanges.
//!
//! The files use no framework, and are embedded in the binary. The page fetches only `/status`, the
//! log and the policy, and runs only these scripts.

use axum::response::{IntoResponse, Response};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};

/// A file of the page: its name under `/ui/`, its media type and its text.
type Asset = (&'static str, &'static str, &'static str);

const SCRIPT: &str = "text/javascript; charset=utf-8";

const FILES: [Asset; 9] = [
    ("style.css", "text/css; charset=utf-8", include_str!("../ui/style.css")),
    ("icon.svg", "image/svg+xml", include_str!("../ui/icon.svg")),
    ("page.mjs", SCRIPT, include_str!("../ui/page.mjs")),
    ("status.mjs", SCRIPT, include_str!("../ui/status.mjs")),
    ("checker.mjs", SCRIPT, include_str!("../ui/checker.mjs")),
    ("search.mjs", SCRIPT, include_str!("../ui/search.mjs")),
    ("exchange.mjs", SCRIPT, include_str!("../ui/exchange.mjs")),
    ("receipt.mjs", SCRIPT, include_str!("../ui/receipt.mjs")),
    ("verify.mjs", SCRIPT, include_str!("../ui/verify.mjs")),
];

const PAGE: Asset = ("", "text/html; charset=utf-8", include_str!("../ui/index.html"));

/// Forbids inline code, resources from other origins, and embedding in a frame.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

/// Returns the response for `/ui`.
pub(crate) fn page() -> Response {
    file_response(&PAGE)
}

/// Returns the response for a file under `/ui/`, if it exists.
pub(crate) fn file(name: &str) -> Option<Response> {
    FILES.iter().find(|(file_name, ..)| *file_name == name).map(file_response)
}

fn file_response(asset: &Asset) -> Response {
    let (_, content_type, text) = *asset;
    let headers = [
        (CONTENT_TYPE, content_type),
        // An upgrade of the binary may change the files.
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, SECURITY_POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    (headers, text).into_response()
}

//! Writes the web page that holds one proof, and verifies it without a network.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{proof_file::ProofFile, sha256};

/// They become one module, so their names must differ.
const MODULES: [&str; 4] = [
    include_str!("../ui/verify.mjs"),
    include_str!("../ui/proof-file.mjs"),
    include_str!("../ui/exchange.mjs"),
    include_str!("../ui/proof-page.mjs"),
];

const STYLE: &str = include_str!("../ui/style.css");

/// Returns the page. Only the file's block differs between pages, and that is base64.
#[must_use]
pub fn proof_page(file: &ProofFile) -> String {
    let lines = MODULES.iter().flat_map(|module| module.split_inclusive('\n'));
    let script = String::from_iter(lines.filter(|line| !line.starts_with("import ")));
    let source = |text: &str| format!("'sha256-{}'", STANDARD.encode(sha256(text.as_bytes()).0));
    format!(
        include_str!("../ui/proof.html"),
        script_source = source(&script),
        style_source = source(STYLE),
        style = STYLE,
        block = file.block(),
        script = script,
    )
}

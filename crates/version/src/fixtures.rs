//! Builds bundles and users for tests.

use crate::{Bundle, EnvFile, FilesError, Organisation, UserRules};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_crypto::{Role, SecretKey};
use quorate_types::PublicKey;
use serde_json::{Value, json};
use std::path::Path;

pub fn bundle(services: Value, files: Value) -> Result<Bundle, String> {
    Bundle::parse(json!({ "services": services, "files": files }).to_string().as_bytes())
}

pub fn volume(name: &str) -> Value {
    json!({ "volume": { "name": name, "writable": true, "fills": true } })
}

pub fn key(number: u8) -> PublicKey {
    SecretKey::from_seed(Role::Client, &[number; 32]).public()
}

pub fn organisation(name: &str, number: u8) -> (String, Organisation) {
    let keys = [STANDARD.encode(key(number).0)].into();
    (name.to_owned(), Organisation { url: format!("https://{name}.example"), keys })
}

/// `acme` has key 1, and `dyn` key 2.
pub fn rules() -> UserRules {
    UserRules {
        header: "remote-user".to_owned(),
        organisations: [organisation("acme", 1), organisation("dyn", 2)].into(),
        public: ["/static/*".to_owned()].into(),
        headers: ["x-page-size".to_owned()].into(),
        base_url: None,
    }
}

pub fn variables(text: impl AsRef<[u8]>) -> Result<EnvFile, FilesError> {
    EnvFile::parse(text.as_ref(), Path::new("shop.env"))
}

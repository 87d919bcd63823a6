//! Names the organisation and the person behind a signed request.
//!
//! Only a version's rules name a key's organisation, so no proof covers that name. Unused versions
//! are removed, and an archive has none. So a data folder, a backup and an archive each keep the
//! names in `organisations.json`: each key with a list of its names.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    client_signature::signs_header,
    users::{SIGNED_USER, is_name},
};
use quorate_store::Store;
use quorate_system::files;
use quorate_types::Request;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::File,
    io,
    path::Path,
};

const FILE: &str = "organisations.json";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The names that each public key has had.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Organisations(BTreeMap<String, BTreeSet<String>>);

/// Who has signed a request.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Signer {
    /// The public key in base64.
    pub key: String,
    /// The key's name, if it has had exactly one.
    pub organisation: Option<String>,
    /// The person whom the signature covers, as `acme.ana`. An unknown organisation is `?`.
    pub person: Option<String>,
}

impl Organisations {
    /// Returns the names in a data folder, a backup or an archive, and in its versions.
    #[must_use]
    pub fn in_folder(folder: &Path) -> Self {
        let mut all = Self::in_file(folder);
        let versions = Store::at(folder).versions();
        let rules = versions.all().into_iter().filter_map(|it| versions.rules_of(&it)?.users);
        for (name, organisation) in rules.flat_map(|users| users.organisations) {
            for key in organisation.keys {
                all.0.entry(key).or_default().insert(name.clone());
            }
        }
        all
    }

    /// A damaged file has no names.
    fn in_file(folder: &Path) -> Self {
        let file = File::open(folder.join(FILE));
        let bytes = file.and_then(|file| files::read_limited(file, FILE_BYTES_MAX));
        bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Adds these names to those in a folder's file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn add_to(self, folder: &Path) -> io::Result<()> {
        let stored = Self::in_file(folder);
        let mut all = stored.clone();
        for (key, names) in self.0 {
            all.0.entry(key).or_default().extend(names);
        }
        if all == stored {
            return Ok(());
        }
        files::write(&folder.join(FILE), serde_json::to_vec_pretty(&all)?)
    }

    /// Returns who has signed a request. Its signature must have been checked.
    #[must_use]
    pub fn signer_of(&self, request: &Request) -> Option<Signer> {
        let signature = request.signature.as_ref()?;
        let key = STANDARD.encode(signature.key.0);
        let names = self.0.get(&key).filter(|names| names.len() == 1);
        // Anybody may have written an archive's file.
        let organisation = names.and_then(BTreeSet::first).filter(|name| is_name(name)).cloned();
        // A faulty gateway can add the header to a request whose signature does not cover it.
        let name = request.field(SIGNED_USER);
        let name = name.filter(|name| is_name(name) && signs_header(signature, SIGNED_USER));
        let person = name.map(|name| format!("{}.{name}", organisation.as_deref().unwrap_or("?")));
        Some(Signer { key, organisation, person })
    }
}

impl fmt::Display for Signer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.person.as_ref().or(self.organisation.as_ref()) {
            Some(name) => write!(out, "{name} (key {:.8})", self.key),
            None => write!(out, "key {:.8}", self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{ClientSignature, PublicKey, Salt, Signature};

    #[test]
    fn a_person_needs_a_signature_and_an_organisation_a_key_with_one_name() {
        let folder = tempfile::tempdir().unwrap();
        let key = STANDARD.encode([7; 32]);
        let name = |name: &str| {
            let names = Organisations([(key.clone(), [name.to_owned()].into())].into());
            names.add_to(folder.path()).unwrap();
        };
        let signer = |covered: &str| {
            let mut request = quorate_replica::reads::probe(Salt([0; 16]));
            request.fields.push((SIGNED_USER.to_owned(), "ana".to_owned()));
            let params = format!(
                "(\"@method\" \"@authority\" \"@path\" \"@query\" \"content-digest\" \
                 \"idempotency-key\"{covered});created=1;keyid=\"{key}\""
            );
            let signature = Signature([0; 64]);
            request.signature =
                Some(ClientSignature { key: PublicKey([7; 32]), params, signature });
            Organisations::in_folder(folder.path()).signer_of(&request).unwrap().to_string()
        };
        name("acme");
        assert_eq!(signer(" \"signed-user\""), "acme.ana (key BwcHBwcH)");
        assert_eq!(signer(""), "acme (key BwcHBwcH)");
        name("baltic");
        assert_eq!(signer(" \"signed-user\""), "?.ana (key BwcHBwcH)");
    }
}

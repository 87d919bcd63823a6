//! The dump scripts that every member has. Logs replay through their texts, so a correction gets a
//! new name. A family's name means its newest script in a version's edition.

use quorate_proof::sha256;
use quorate_types::Digest;

/// One such script.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct BuiltInScript {
    pub(crate) family: &'static str,
    pub(crate) name: &'static str,
    first_edition: u8,
    pub(crate) text: &'static str,
}

macro_rules! script {
    ($family:literal, $number:literal, $first_edition:literal, $file:literal) => {
        BuiltInScript {
            family: $family,
            name: concat!($family, "-", $number),
            first_edition: $first_edition,
            text: include_str!(concat!("../../../dumps/", $file)),
        }
    };
}

/// Within a family, the oldest comes first.
pub(crate) static ALL: [BuiltInScript; 4] = [
    script!("postgres", 1, 0, "postgres.sh"),
    script!("postgres", 2, 5, "postgres-2.sh"),
    script!("mariadb", 1, 0, "mariadb.sh"),
    script!("mariadb", 2, 5, "mariadb-2.sh"),
];

impl BuiltInScript {
    /// Returns the script that a family's name means in an edition.
    pub(crate) fn of_family(family: &str, edition: u8) -> Option<&'static Self> {
        ALL.iter().rfind(|script| script.family == family && script.first_edition <= edition)
    }

    pub(crate) fn with_hash(hash: &Digest) -> Option<&'static Self> {
        ALL.iter().find(|script| script.hash() == *hash)
    }

    pub(crate) fn hash(&self) -> Digest {
        sha256(self.text.as_bytes())
    }

    /// Whether it is its family's first, which compares only the counts of rows.
    pub(crate) fn is_first(&self) -> bool {
        self.first_edition == 0
    }
}

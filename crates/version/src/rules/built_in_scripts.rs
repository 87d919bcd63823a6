//! The dump scripts that every member has. Logs replay through their texts, so a correction gets a
//! new name. A family's name means its newest script in a version's edition.
//!
//! `docs/tasks/database.md` has what users usually meet. These are the further rules of the newest
//! scripts. Both leave empty files, settings, keys and certificates in the data folder, and fail on
//! an unreadable folder other than `lost+found`.
//!
//! # PostgreSQL
//!
//! The server's options are those after `postgres`, `postmaster`, `*entrypoint` or `*.sh` in the
//! image's command.
//!
//! - It compares rows, sequences, large objects, roles, owners, rights, text search settings and
//!   the bodies of functions. Of other definitions, it counts the functions and operators that each
//!   uses, without the built-in ones. So it misses a definition that used a built-in operator and
//!   its overload, and gets the overload twice.
//! - It only counts an extension's tables, and compares its rows and sequences only where the
//!   extension marks them for dumps.
//! - It also fails on databases that refuse connections, an extension's changed dictionaries, own
//!   tables in system schemas, `ALTER ROLE ALL SET`, outdated generated columns, and a definition
//!   that would now find another overload, such as a view with `@>` that is older than `intarray`.
//! - It does not keep the ICU provider of `template0`.
//! - A materialised view keeps its rows. They are sorted like a table's, unless its definition has
//!   `ORDER BY`, and one refresh has written them all.
//! - Transaction ids keep growing, because each dump moves the counter to the next multiple of
//!   2^20. Members' counters differ slightly, so their dumps differ if the counters lie on both
//!   sides of a multiple.
//!
//! # MariaDB
//!
//! - It compares rows, sequences, counters, constant defaults, the labels of `ENUM` and `SET`, and
//!   the names of triggers.
//! - It also fails on databases in `--ignore-db-dirs`, labels with invalid bytes, a stored
//!   generated column that now computes other values, and a default that uses a sequence of a
//!   database whose name sorts later.
//! - It drops the statistics of `ANALYZE TABLE .. PERSISTENT`, because `mysql.column_stats` can
//!   hold values of deleted rows.
//! - A current row of a versioned table ends where the server that loads it says.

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
            text: include_str!(concat!("../../dumps/", $file)),
        }
    };
}

/// Within a family, the oldest comes first.
pub(crate) static ALL: [BuiltInScript; 6] = [
    script!("postgres", 1, 0, "postgres.sh"),
    script!("postgres", 2, 5, "postgres-2.sh"),
    script!("postgres", 3, 6, "postgres-3.sh"),
    script!("mariadb", 1, 0, "mariadb.sh"),
    script!("mariadb", 2, 5, "mariadb-2.sh"),
    script!("mariadb", 3, 6, "mariadb-3.sh"),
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

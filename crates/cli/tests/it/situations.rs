//! A matrix of situations for all modes. It runs real processes, and checks what their clients saw.
//!
//! A cell is one situation in one mode. It starts a site with small thresholds, crosses all of
//! them, goes through the situation under load, and runs the final checks. `cargo xtask situations`
//! runs each cell in its own process, through the two ignored tests below.
//!
//! | module | contains |
//! |---|---|
//! | [`modes`] | the table of modes |
//! | [`table`] | the table of situations, which cells apply, and the sample |
//! | [`steps`], [`wide_area`] | what each situation does |
//! | [`thresholds`] | the small settings, and the check that a run crossed them |
//! | [`checks`] | the checks at the end of every cell |
//! | [`clients`], [`route`] | the load, and how it reaches the service of each mode |
//! | [`site`], [`process`] | the running processes |
//! | [`layout`], [`session`] | their files and command lines |
//! | [`stored`] | data directories that an earlier release wrote |

mod checks;
mod clients;
mod layout;
mod modes;
mod process;
mod route;
mod session;
mod site;
mod steps;
mod stored;
mod table;
mod thresholds;
mod wide_area;

pub(crate) use clients::{get, put};
pub(crate) use layout::{edit, join, merge, write_policy};
pub(crate) use modes::Kind;
pub(crate) use process::Process;
pub(crate) use route::{Outcome, Route, Servers, header, keyed};

use modes::MODES;
use quorate_testing::skip;
use serde_json::json;
use site::Options;
use table::{SAMPLE, SITUATIONS, cell_of_each_mode};

/// Prints a line of JSON for each cell.
#[test]
#[ignore = "cargo xtask situations runs it"]
fn the_cells_are_listed() {
    let (options, wide) = (Options::from_environment(), cell_of_each_mode());
    println!();
    for (mode, situation) in MODES.iter().flat_map(|mode| SITUATIONS.map(|it| (mode, it))) {
        let cell = json!({
            "mode": mode.name,
            "situation": situation.name,
            "sample": SAMPLE.contains(&(mode.name, situation.name)),
            "every_mode": wide.contains(&(mode.name, situation.name)),
            "mounts": situation.needs_mounts(),
            "inapplicable": situation.inapplicable(mode, options.older.is_some()),
            "missing": mode.missing(),
        });
        println!("{cell}");
    }
}

/// Runs the cell that `QUORATE_CELL` names as `MODE/SITUATION`.
#[test]
#[ignore = "cargo xtask situations runs it"]
fn one_cell_holds() {
    let Ok(cell) = std::env::var("QUORATE_CELL") else {
        return skip("`cargo xtask situations` names the cell");
    };
    let (mode, situation) = cell.split_once('/').expect("MODE/SITUATION");
    let mode = MODES.iter().find(|it| it.name == mode).expect("a mode of the table");
    let situation = SITUATIONS.iter().find(|it| it.name == situation).expect("a situation");
    let mut site = situation.start(mode, Options::from_environment());
    thresholds::cross(&mut site);
    (situation.run)(&mut site);
    checks::check_site(&mut site);
    site.stop_all();
    site.note("passed");
}

//! The table of situations, the cells that apply, and the sample of them.

use super::{
    modes::{MODES, Mode, Tier},
    site::{Options, Site},
    steps, stored, wide_area,
};

/// All situations.
pub(super) const SITUATIONS: [Situation; 12] = [
    Situation { name: "restart-one", needs: Needs::Nothing, run: steps::restart_one },
    Situation { name: "restart-all", needs: Needs::Nothing, run: steps::restart_all },
    Situation { name: "kill", needs: Needs::Nothing, run: steps::kill },
    Situation { name: "pause", needs: Needs::Nothing, run: steps::pause },
    Situation { name: "lose-disk", needs: Needs::Replicas, run: steps::lose_disk },
    Situation { name: "after-pruning", needs: Needs::Pruning, run: steps::after_pruning },
    Situation { name: "fill-disk", needs: Needs::SmallDisks, run: steps::fill_disk },
    Situation { name: "largest-body", needs: Needs::Nothing, run: steps::largest_body },
    // This site starts with the upgrade. The restart checks that the data it wrote since opens too.
    Situation { name: "upgrade", needs: Needs::OlderData, run: steps::restart_all },
    Situation { name: "deploy", needs: Needs::Program, run: steps::deploy },
    Situation { name: "cut-site", needs: Needs::Sites, run: wide_area::cut_site },
    Situation { name: "lose-site", needs: Needs::Sites, run: wide_area::lose_site },
];

/// The cells that every change runs. A new capability adds one, however many modes it has.
pub(super) const SAMPLE: [(&str, &str); 15] = [
    ("steward-kv", "lose-site"),
    ("pbft-kv", "fill-disk"),
    ("pbft-program", "restart-all"),
    ("dqpbft-kv", "kill"),
    ("dqpbft-program", "pause"),
    ("hybster-program", "after-pruning"),
    ("destiny-kv", "lose-disk"),
    ("cometbft-kv", "restart-one"),
    ("steward-kv", "cut-site"),
    ("layer2-pbft-kv", "upgrade"),
    ("layer2-pbft-program", "deploy"),
    ("session", "largest-body"),
    ("groups-kv", "restart-one"),
    ("ring-kv", "kill"),
    ("linear-dqpbft-kv", "restart-one"),
];

/// Something that happens to a running service.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    pub(super) name: &'static str,
    needs: Needs,
    pub(super) run: fn(&mut Site),
}

/// A situation's requirement on its site.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Needs {
    Nothing,
    Replicas,
    Pruning,
    /// The engine divides the replicas into sites.
    Sites,
    /// The replicas run a program.
    Program,
    /// Each data directory is its own small file system.
    SmallDisks,
    /// An earlier release wrote the data.
    OlderData,
}

impl Situation {
    pub(super) fn needs_mounts(&self) -> bool {
        self.needs == Needs::SmallDisks
    }

    /// Returns the reason why this situation cannot happen in a mode, if any.
    pub(super) fn inapplicable(&self, mode: &Mode, has_older_binary: bool) -> Option<&'static str> {
        match self.needs {
            Needs::Replicas if mode.tier == Tier::Session => Some(
                "instances keep nothing on disk; the database and the gate's folder are \
                 trusted, and come back from a backup",
            ),
            Needs::Pruning => mode.never_prunes(),
            Needs::Sites if !mode.has_sites() => Some("this mode has no sites"),
            Needs::OlderData if mode.has_sites() || !mode.groups.is_empty() => {
                Some("no earlier release has this mode")
            }
            Needs::Program if !mode.has_program() || mode.tier == Tier::Session => {
                Some("only a program that replicas run is deployed")
            }
            Needs::OlderData if !has_older_binary && !stored::archive(mode).exists() => {
                Some("no folder of this mode is stored; name an earlier release with --older")
            }
            _ => None,
        }
    }

    /// Starts a site on which this situation can happen.
    pub(super) fn start(&self, mode: &Mode, options: Options) -> Site {
        match self.needs {
            Needs::OlderData => stored::upgraded(mode, options),
            _ => Site::start(mode, Options { small_disks: self.needs_mounts(), ..options }),
        }
    }
}

/// Returns the names of one cell per mode, taking the applicable situations in turn.
pub(super) fn cell_of_each_mode() -> Vec<(&'static str, &'static str)> {
    let mut waiting = SITUATIONS.to_vec();
    let cell = |mode: &Mode| {
        let next = waiting.iter().position(|it| it.inapplicable(mode, false).is_none());
        let situation = waiting.remove(next.expect("a situation that applies"));
        waiting.push(situation);
        (mode.name, situation.name)
    };
    MODES.iter().map(cell).collect()
}

#[test]
fn both_samples_touch_every_situation_with_cells_that_apply() {
    let wide = cell_of_each_mode();
    assert!(MODES.iter().all(|mode| wide.iter().any(|cell| cell.0 == mode.name)));
    for sample in [&SAMPLE[..], &wide] {
        let applying = SITUATIONS.map(|situation| {
            let modes = MODES.iter().filter(|it| sample.contains(&(it.name, situation.name)));
            modes.filter(|it| situation.inapplicable(it, false).is_none()).count()
        });
        assert!(!applying.contains(&0), "{applying:?}");
        assert_eq!(applying.iter().sum::<usize>(), sample.len());
    }
}

/// No other test of every change upgrades a chain with layer 2 whose log is pruned.
#[test]
fn the_sample_upgrades_layer_2() {
    assert!(SAMPLE.contains(&("layer2-pbft-kv", "upgrade")));
}

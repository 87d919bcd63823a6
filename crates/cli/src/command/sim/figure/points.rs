//! The points of a comparison of engines, each simulated or modelled, and their parallel runs.

use super::{chart::Row, experiments::Experiment, failed};
use crate::{console::Console, failure::Failure};
use quorate_sim::fleet::{FleetConfig, capacity::Design};
use std::{
    collections::BTreeMap,
    num::NonZero,
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
};

/// Simulating lanes costs time and memory by the cube of the replicas.
pub(super) const LANES_MAX: u16 = 100;

/// One run of an experiment.
pub(super) struct Point {
    pub(super) experiment: Experiment,
    pub(super) design: Design,
    pub(super) config: FleetConfig,
    pub(super) is_modelled: bool,
}

impl Point {
    /// A point that is simulated if that is possible.
    pub(super) fn new(experiment: Experiment, design: Design, config: FleetConfig) -> Self {
        let is_modelled = design != Design::Engine(config.engine)
            || config.engine.has_lanes() && config.replicas > LANES_MAX;
        Self { experiment, design, config, is_modelled }
    }

    fn run(&self) -> Result<Vec<Row>, Failure> {
        let Self { experiment, design, ref config, is_modelled } = *self;
        let rows = match is_modelled {
            true => vec![experiment.model(config, design)],
            false => experiment.run(config).map_err(|reason| failed(config, &reason))?,
        };
        Ok(rows.into_iter().map(|it| Row { is_modelled, ..Row::new(design.name(), it) }).collect())
    }
}

/// Runs points in parallel, and reports their rows in order, each with the index of its point.
pub(super) fn run_all(
    points: &[Point],
    threads: Option<NonZero<usize>>,
    console: &Console,
    mut report: impl FnMut(usize, Row),
) -> Result<(), Failure> {
    let threads = threads.or(thread::available_parallelism().ok()).map_or(1, NonZero::get);
    let runs = points.iter().filter(|it| !it.is_modelled).count();
    let bar = console.progress_bar(runs as u64, "{bar:40} {pos}/{len} runs, {elapsed}");
    bar.tick();
    let next = &AtomicUsize::new(0);
    let result = thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for sender in vec![sender; threads.min(points.len())] {
            scope.spawn(move || {
                while let index = next.fetch_add(1, Ordering::Relaxed)
                    && let Some(point) = points.get(index)
                    && sender.send((index, point.run())).is_ok()
                {}
            });
        }
        let (mut early, mut due) = (BTreeMap::new(), 0);
        for (index, rows) in results {
            bar.inc((!points[index].is_modelled).into());
            early.insert(index, rows?);
            while let Some(rows) = early.remove(&due) {
                bar.suspend(|| rows.into_iter().for_each(|row| report(due, row)));
                due += 1;
            }
        }
        Ok(())
    });
    bar.finish_and_clear();
    result
}

//! The risk that a randomly drawn group has more faulty members than it tolerates.

use quorate_types::{Committee, FaultModel};

/// The nodes from which groups are drawn.
#[derive(Clone, Debug)]
pub struct Population {
    nodes: u32,
    faulty: u32,
    /// The natural logarithm of each factorial up to that of `nodes`.
    factorials: Vec<f64>,
}

/// Why there is no such population.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum PopulationError {
    /// No group can be formed, or the table of factorials would be large.
    #[error("{0} nodes: the number must be from 3 to {max}", max = Population::NODES_MAX)]
    Nodes(u32),
    /// More nodes are faulty than exist.
    #[error("{1} of {0} nodes cannot be faulty")]
    Faulty(u32, u32),
}

/// How many groups are drawn.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Draw {
    /// As many as the nodes can fill.
    All,
    /// Only one, such as the ordering group.
    One,
}

impl Population {
    /// The largest number of nodes.
    pub const NODES_MAX: u32 = 1_000_000;

    /// Describes nodes whose faulty ones are chosen before the draw.
    ///
    /// # Errors
    /// [`PopulationError`] for impossible numbers.
    pub fn new(nodes: u32, faulty: u32) -> Result<Self, PopulationError> {
        if !(3..=Self::NODES_MAX).contains(&nodes) {
            return Err(PopulationError::Nodes(nodes));
        }
        if faulty > nodes {
            return Err(PopulationError::Faulty(nodes, faulty));
        }
        let factorials = (0..=nodes).scan(0.0, |sum, it| {
            *sum += f64::from(it.max(1)).ln();
            Some(*sum)
        });
        Ok(Self { nodes, faulty, factorials: factorials.collect() })
    }

    /// Returns the committee of this size, if the model allows it and the nodes can fill it.
    #[must_use]
    pub fn committee(&self, size: u16, model: FaultModel) -> Option<Committee> {
        Committee::new(size, model).ok().filter(|_| u32::from(size) <= self.nodes)
    }

    /// The number of groups.
    #[must_use]
    pub fn groups(&self, group: Committee, draw: Draw) -> usize {
        match draw {
            Draw::All => self.nodes as usize / group.n(),
            Draw::One => 1,
        }
    }

    /// An upper bound on the risk that any group is captured: the hypergeometric tail above f,
    /// times the number of groups.
    #[must_use]
    pub fn risk(&self, group: Committee, draw: Draw) -> f64 {
        let (nodes, faulty, size) = (self.nodes as usize, self.faulty as usize, group.n());
        let exactly = |drawn: usize| {
            let ways = self.choose(faulty, drawn)? + self.choose(nodes - faulty, size - drawn)?;
            Some((ways - self.choose(nodes, size)?).exp())
        };
        let tail = (group.one_correct()..=size).filter_map(exactly).fold(0.0, |sum, it| sum + it);
        (tail * self.groups(group, draw) as f64).min(1.0)
    }

    /// The risk that a half is captured if these nodes are one group, and split by a draw. Returns
    /// `None` if they are too few.
    #[must_use]
    pub fn split_risk(&self, model: FaultModel) -> Option<f64> {
        let risk =
            |size: u32| Some(self.risk(self.committee(size.try_into().ok()?, model)?, Draw::One));
        // Both halves can be captured only if one is for certain.
        Some((risk(self.nodes / 2)? + risk(self.nodes.div_ceil(2))?).min(1.0))
    }

    /// Returns the smallest group within a risk. A larger one can be riskier, so this tries each.
    #[must_use]
    pub fn smallest(&self, model: FaultModel, draw: Draw, risk: f64) -> Option<Committee> {
        let mut groups = (1..=Committee::MOST).filter_map(|size| self.committee(size, model));
        groups.find(|group| self.risk(*group, draw) <= risk)
    }

    /// The number of groups that the faulty nodes capture if they may choose their groups.
    #[must_use]
    pub fn captured_by_choice(&self, group: Committee, draw: Draw) -> usize {
        (self.faulty as usize / group.one_correct()).min(self.groups(group, draw))
    }

    /// The logarithm of a binomial coefficient, unless that is zero.
    fn choose(&self, from: usize, count: usize) -> Option<f64> {
        let rest = from.checked_sub(count)?;
        Some(self.factorials[from] - self.factorials[count] - self.factorials[rest])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FaultModel::{Bft, Hybrid};

    #[test]
    fn a_quarter_of_a_thousand_nodes_gives_the_known_sizes_and_risks() {
        let nodes = Population::new(1_000, 250).unwrap();
        let kinds = [(Hybrid, Draw::All), (Bft, Draw::All), (Bft, Draw::One)];
        assert_eq!(kinds.map(|it| nodes.smallest(it.0, it.1, 1e-6).unwrap().n()), [85, 394, 382]);
        let risk = |model| nodes.risk(nodes.committee(100, model).unwrap(), Draw::All);
        assert_eq!(format!("{:.1e} {:.2}", risk(Hybrid), risk(Bft)), "1.0e-7 0.21");
    }

    #[test]
    fn the_risk_equals_a_count_of_all_draws() {
        for (faulty, size) in (0..=10).flat_map(|faulty| (3..=10).map(move |size| (faulty, size))) {
            let nodes = Population::new(10, faulty).unwrap();
            let group = nodes.committee(size, Hybrid).unwrap();
            let draws = (0_u32..1 << 10).filter(|it| it.count_ones() == u32::from(size));
            let bad =
                draws.clone().filter(|it| (it % (1 << faulty)).count_ones() as usize > group.f());
            let counted = bad.count() as f64 / draws.count() as f64;
            assert!((nodes.risk(group, Draw::One) - counted).abs() < 1e-9, "{faulty} {size}");
        }
    }
}

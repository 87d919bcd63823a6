//! Maps the ports that a program sees to those that its replica has claimed.

use super::TracedProgram;
use crate::program::AGREED_PORT;
use std::collections::BTreeMap;

pub(super) struct PortTable {
    real: BTreeMap<u16, u16>,
    spares: Vec<u16>,
    /// How many more spares may go to port 0. Libraries bind it to probe the system, and a fixed
    /// port must still find a spare.
    choices_left: usize,
}

impl PortTable {
    pub(super) fn new(program: &TracedProgram) -> Self {
        let mut spares = program.spare_ports.clone();
        let named = program.own_ports.iter().filter_map(|seen| Some((*seen, spares.pop()?)));
        let real = named.chain([(AGREED_PORT, program.port)]).collect();
        Self { real, choices_left: spares.len() / 2, spares }
    }

    pub(super) fn real(&self, seen: u16) -> Option<u16> {
        self.real.get(&seen).copied()
    }

    pub(super) fn seen(&self, real: u16) -> Option<u16> {
        self.real.iter().find(|it| *it.1 == real).map(|it| *it.0)
    }

    /// Returns the real port for a new listener, or `None` if no spare is left.
    pub(super) fn bind(&mut self, mut seen: u16) -> Option<u16> {
        if seen == 0 {
            self.choices_left = self.choices_left.checked_sub(1)?;
            seen = (AGREED_PORT..).find(|it| !self.real.contains_key(it))?;
        }
        let real = self.real(seen).or_else(|| self.spares.pop())?;
        self.real.insert(seen, real);
        Some(real)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chosen_ports_leave_spares_for_fixed_ones() {
        let (spare_ports, own_ports) = (vec![5, 4, 3, 2, 1], [AGREED_PORT + 1].into());
        let mut table =
            PortTable::new(&TracedProgram { spare_ports, own_ports, ..TracedProgram::default() });
        let bound = [0, 0, 0, 80, 81, 82, 80].map(|it| table.bind(it));
        assert_eq!(bound, [Some(2), Some(3), None, Some(4), Some(5), None, Some(4)]);
        assert_eq!([1, 2, 4].map(|it| table.seen(it).unwrap()), [40_001, 40_002, 80]);
    }
}

//! Maps the ports that a program sees to those that its replica has claimed.

use crate::messages::TracedProgram;
use quorate_version::rules::mechanism::AGREED_PORT;
use std::collections::BTreeMap;

pub(super) struct PortTable {
    real: BTreeMap<u16, u16>,
    spares: Vec<u16>,
    /// How many more spares may go to port 0. Libraries bind it to probe the system, and a fixed
    /// port must still find a spare.
    choices_left: usize,
    /// The seen ports that those got, oldest first.
    chosen: Vec<u16>,
}

impl PortTable {
    pub(super) fn new(program: &TracedProgram) -> Self {
        let mut spares = program.spare_ports.clone();
        let named = program.own_ports.iter().filter_map(|seen| Some((*seen, spares.pop()?)));
        let real = named
            .chain(program.exposed_ports.clone())
            .chain([(program.seen_port, program.port)])
            .collect();
        Self { real, choices_left: spares.len() / 2, chosen: Vec::new(), spares }
    }

    pub(super) fn real(&self, seen: u16) -> Option<u16> {
        self.real.get(&seen).copied()
    }

    pub(super) fn seen(&self, real: u16) -> Option<u16> {
        self.real.iter().find(|it| *it.1 == real).map(|it| *it.0)
    }

    /// Returns the real port for a new listener, or `None` if no spare is left.
    pub(super) fn bind(&mut self, mut seen: u16, is_free: fn(u16) -> bool) -> Option<u16> {
        if seen == 0 {
            // The seen port must not depend on which earlier ones have closed.
            let last = self.chosen.last().copied().unwrap_or(AGREED_PORT);
            let is_unused = |port: &u16| *port != AGREED_PORT && !self.real.contains_key(port);
            seen = (last..u16::MAX).chain(AGREED_PORT..last).find(is_unused)?;
            if self.choices_left == 0 || self.spares.is_empty() {
                let closed =
                    self.chosen.iter().position(|it| self.real(*it).is_some_and(is_free))?;
                self.spares.extend(self.real.remove(&self.chosen.remove(closed)));
            }
            self.choices_left = self.choices_left.saturating_sub(1);
            self.chosen.push(seen);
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
        let spare_ports = vec![5, 4, 3, 2, 1];
        let own_ports = [AGREED_PORT + 1].into();
        let mut table =
            PortTable::new(&TracedProgram { spare_ports, own_ports, ..TracedProgram::default() });
        let bound = [0, 0, 0, 80, 81, 82, 80].map(|it| table.bind(it, |_| false));
        assert_eq!(bound, [Some(2), Some(3), None, Some(4), Some(5), None, Some(4)]);
        assert_eq!([1, 2, 4].map(|it| table.seen(it).unwrap()), [40_001, 40_002, 80]);
        assert_eq!((table.bind(0, |it| it == 3), table.seen(3)), (Some(3), Some(40_004)));
    }
}

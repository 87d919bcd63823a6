//! Decides what the readers of a status may see.

/// The readers of a status.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Audience {
    /// Anybody who reaches a gateway.
    Public,
    /// The same on a development chain, which also publishes its requests.
    Developers,
    /// Those who reach the operations listener.
    Operators,
}

impl Audience {
    /// Returns the readers of a gateway.
    #[must_use]
    pub fn of_gateway(is_development: bool) -> Self {
        if is_development { Self::Developers } else { Self::Public }
    }
}

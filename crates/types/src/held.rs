//! The usage of a replica's bounded collections.

/// The current size and the bound of one queue, map or set in a replica.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct QueueUsage {
    /// The name, as `stage.collection`. If it ends in `-bytes`, the sizes are in bytes.
    pub name: &'static str,
    /// The current size.
    pub count: u64,
    /// The maximum size that the design allows.
    pub bound: u64,
}

impl QueueUsage {
    /// Creates a reading of `count` items out of at most `bound`.
    #[must_use]
    pub fn new(name: &'static str, count: usize, bound: u64) -> Self {
        Self { name, count: u64::try_from(count).unwrap_or(u64::MAX), bound }
    }

    /// Whether the size exceeds the bound, which indicates a bug.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.count > self.bound
    }
}

//! Limits the memory that response bodies take together.

use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Sizes are counted in whole units, so small bodies never wait.
const UNIT_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    units: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { free: Semaphore::new(bytes / UNIT_BYTES).into(), units: bytes / UNIT_BYTES }
    }
}

/// A body with its share of a budget.
#[derive(Default)]
pub(crate) struct ChargedBody {
    pub(crate) bytes: Vec<u8>,
    permit: Option<OwnedSemaphorePermit>,
}

impl ChargedBody {
    /// Waits for room for the whole body, once it turns out to be large. Bodies that took their
    /// room in parts could block each other.
    pub(crate) async fn make_room(&mut self, budget: Option<&Budget>, bytes_max: usize) {
        let is_due = self.permit.is_none() && self.bytes.len() >= UNIT_BYTES;
        if let Some(Budget { free, units }) = budget.filter(|_| is_due) {
            let wanted = u32::try_from((bytes_max / UNIT_BYTES).min(*units)).unwrap_or(u32::MAX);
            self.permit = Arc::clone(free).acquire_many_owned(wanted).await.ok();
            self.bytes.reserve_exact(bytes_max.saturating_sub(self.bytes.len()));
        }
    }

    /// Returns the body, which keeps the room that it needs until it is dropped.
    pub(crate) fn finish(mut self) -> Bytes {
        let Some(permit) = &mut self.permit else { return self.bytes.into() };
        drop(permit.split(permit.num_permits().saturating_sub(self.bytes.len() / UNIT_BYTES)));
        self.bytes.shrink_to_fit();
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn a_large_body_waits_until_another_is_dropped_and_a_small_one_does_not() {
        let budget = Budget::new(4 * UNIT_BYTES);
        let receive = async |length| {
            let mut body = ChargedBody { bytes: vec![0; length], permit: None };
            let room = body.make_room(Some(&budget), 3 * UNIT_BYTES);
            tokio::time::timeout(Duration::ZERO, room).await.ok()?;
            Some(body.finish())
        };
        let held = [receive(UNIT_BYTES).await.unwrap(), receive(3 * UNIT_BYTES).await.unwrap()];
        assert!(receive(UNIT_BYTES).await.is_none() && receive(100).await.is_some());
        drop(held);
        assert!(receive(UNIT_BYTES).await.is_some());
    }
}

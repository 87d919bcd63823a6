//! Verifies the signatures of logged requests in batches, while the audit reads on.

use crate::finding::Finding;
use quorate_crypto::{SignedMessage, first_forged};
use std::{
    panic::resume_unwind,
    thread::{JoinHandle, spawn},
};

/// A larger batch is hardly cheaper per signature.
const BATCH_SIZE: usize = 512;

/// The signatures that are not verified yet.
#[derive(Default)]
pub(crate) struct SignatureQueue {
    entries: Vec<u64>,
    waiting: Vec<SignedMessage>,
    /// The previous batch. It yields the first entry with an invalid signature.
    running: Option<JoinHandle<Option<u64>>>,
}

impl SignatureQueue {
    /// Adds an entry's signature. It may fail for an earlier one.
    pub(crate) fn push(&mut self, entry: u64, signed: SignedMessage) -> Result<(), Finding> {
        self.entries.push(entry);
        self.waiting.push(signed);
        if self.waiting.len() < BATCH_SIZE { Ok(()) } else { self.start_batch() }
    }

    pub(crate) fn finish(&mut self) -> Result<(), Finding> {
        if !self.waiting.is_empty() {
            self.start_batch()?;
        }
        self.end_batch()
    }

    fn start_batch(&mut self) -> Result<(), Finding> {
        let entries = std::mem::take(&mut self.entries);
        let batch = std::mem::take(&mut self.waiting);
        self.end_batch()?;
        self.running = Some(spawn(move || first_forged(&batch).map(|position| entries[position])));
        Ok(())
    }

    fn end_batch(&mut self) -> Result<(), Finding> {
        let Some(running) = self.running.take() else { return Ok(()) };
        match running.join().unwrap_or_else(|panic| resume_unwind(panic)) {
            Some(entry) => {
                Err(Finding::at(entry, "audit-signature", "its request's signature is invalid"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_crypto::{Role, SecretKey};

    #[test]
    fn the_first_invalid_signature_is_named_in_whichever_batch_it_is() {
        let secret = SecretKey::from_seed(Role::Client, &[1; 32]);
        let (key, signature, size) = (secret.public(), secret.sign(b"true"), BATCH_SIZE as u64);
        let first_of = |forged: &[u64]| {
            let mut queue = SignatureQueue::default();
            let pushed = (0..=2 * size).try_for_each(|entry| {
                let bytes = if forged.contains(&entry) { "false" } else { "true" }.into();
                queue.push(entry, SignedMessage { key, bytes, signature })
            });
            pushed.and_then(|()| queue.finish()).err().and_then(|finding| finding.index)
        };
        assert_eq!(first_of(&[]), None);
        for forged in [&[0, size][..], &[size - 1], &[size, size + 1], &[2 * size]] {
            assert_eq!(first_of(forged).map(|index| index.0), Some(forged[0]));
        }
    }
}

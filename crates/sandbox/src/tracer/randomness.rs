//! The random bytes of a traced program: HMAC-SHA-256 of the request's seed, under the secret that
//! the instances share. No client can predict them.

use super::thread::Thread;
use quorate_inodes::number_of;
use quorate_types::Digest;
use quorate_version::Behaviour;
use ring::hmac::{self, HMAC_SHA256, Key};
use std::{collections::BTreeMap, fs};

const LABEL: &[u8] = b"quorate-trace/1";

/// The stream for the 16 bytes that each process image gets. No draw has this size.
const IMAGE_STREAM: u64 = u64::MAX;

/// The streams of single processes are numbered from here, above all sizes.
const PRIVATE_STREAMS: u64 = 1 << 32;

/// The streams of processes' first draws for OpenSSL are numbered from here.
const FIRST_STREAMS: u64 = 1 << 60;

/// One stream for each size of draw, so that a background thread's draws shift few others.
#[derive(Default)]
pub(super) struct Streams {
    key: Option<Key>,
    /// Without a seed, randomness is real.
    seed: Option<Digest>,
    draws: BTreeMap<u64, u64>,
    private: BTreeMap<Thread, u64>,
    private_count: u64,
}

impl Streams {
    pub(super) fn set_secret(&mut self, secret: Option<[u8; 32]>) {
        self.key = secret.map(|it| Key::new(HMAC_SHA256, &it));
    }

    pub(super) fn set_seed(&mut self, seed: Option<Digest>) {
        *self = Self { key: self.key.take(), seed, ..Self::default() };
    }

    fn draw(&mut self, stream: u64, size: usize) -> Option<Vec<u8>> {
        let key = self.key.as_ref()?;
        let seed = self.seed?;
        let draws = self.draws.entry(stream).or_default();
        let mut bytes = Vec::new();
        for block in 0..size.div_ceil(32) as u64 {
            let numbers = [stream, *draws, block].map(u64::to_be_bytes);
            let message = [LABEL, &seed.0, numbers.as_flattened()].concat();
            bytes.extend_from_slice(hmac::sign(key, &message).as_ref());
        }
        *draws += 1;
        bytes.truncate(size);
        Some(bytes)
    }

    /// Each command's name may have a stream, because commands start in any order.
    pub(super) fn seed_image(
        &mut self,
        thread: Thread,
        address: u64,
        behaviour: Behaviour,
    ) -> Option<()> {
        let name = if behaviour.seeds_commands {
            number_of(&fs::read(thread.entry("comm")).ok()?)
        } else {
            0
        };
        thread.write(address, &self.draw(IMAGE_STREAM - name, 16)?)
    }

    /// Draws from the stream for the first draws of the processes with this one's name.
    pub(super) fn draw_first(&mut self, process: Thread, size: usize) -> Option<Vec<u8>> {
        self.draw(FIRST_STREAMS + number_of(&fs::read(process.entry("comm")).ok()?), size)
    }

    /// Draws from the stream for this size.
    pub(super) fn draw_shared(&mut self, size: usize) -> Option<Vec<u8>> {
        self.draw(size as u64, size)
    }

    /// Draws from a process's own stream, so that it does not matter how much that process reads.
    pub(super) fn draw_private(&mut self, process: Thread, size: usize) -> Option<Vec<u8>> {
        let stream = *self.private.entry(process).or_insert_with(|| {
            self.private_count += 1;
            PRIVATE_STREAMS + self.private_count
        });
        self.draw(stream, size)
    }

    pub(super) fn forget(&mut self, process: Thread) {
        self.private.remove(&process);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value comes from Python's `hmac`.
    #[test]
    fn a_draw_depends_only_on_the_secret_the_seed_and_earlier_draws_of_its_size() {
        let mut streams = Streams::default();
        streams.set_secret(Some([1; 32]));
        assert_eq!(streams.draw(33, 33), None);
        for sizes in [&[33, 33][..], &[8, 33, 16, 33]] {
            streams.set_seed(Some(Digest([2; 32])));
            let drawn: Vec<_> =
                sizes.iter().flat_map(|it| streams.draw(*it, *it as usize)).collect();
            assert_eq!(
                Digest(*drawn.last().unwrap().first_chunk().unwrap()).to_string(),
                "729ae94c7446ae068289bca27b5d70e713c2192e238c1fcf717f9b210c0e86c0"
            );
        }
    }
}

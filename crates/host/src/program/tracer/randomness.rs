//! The random bytes of a traced program: HMAC-SHA-256 of the request's seed, under the secret that
//! the instances share. No client can predict them.

use super::{Action, SystemCall, Thread};
use quorate_types::Digest;
use ring::hmac::{self, HMAC_SHA256, Key};
use std::{collections::BTreeMap, os::unix::fs::MetadataExt as _, path::Path};

const LABEL: &[u8] = b"quorate-trace/1";

pub(super) const DEVICE: &str = "/dev/urandom";

/// Opening a random device returns this inherited descriptor, so that no other `read` has to stop.
pub(super) const DESCRIPTOR: i32 = 1_000;

/// A longer draw returns this many bytes.
const DRAW_BYTES_MAX: usize = 1 << 20;

/// The stream for the 16 bytes that each process image gets. No draw has this size.
const IMAGE_STREAM: u64 = u64::MAX;

/// One stream for each size of draw, so that a background thread's draws shift few others.
#[derive(Default)]
pub(super) struct Streams {
    edition: u8,
    key: Option<Key>,
    /// Without a seed, randomness is real.
    seed: Option<Digest>,
    draws: BTreeMap<u64, u64>,
}

impl Streams {
    pub(super) fn new(edition: u8) -> Self {
        Self { edition, ..Self::default() }
    }

    pub(super) fn set_secret(&mut self, secret: Option<[u8; 32]>) {
        self.key = secret.map(|it| Key::new(HMAC_SHA256, &it));
    }

    pub(super) fn set_seed(&mut self, seed: Option<Digest>) {
        self.seed = seed;
        self.draws.clear();
    }

    fn draw(&mut self, stream: u64, size: usize) -> Option<Vec<u8>> {
        let (key, seed) = (self.key.as_ref()?, self.seed?);
        let (draws, mut bytes) = (self.draws.entry(stream).or_default(), Vec::new());
        for block in 0..size.div_ceil(32) as u64 {
            let numbers = [stream, *draws, block].map(u64::to_be_bytes);
            let message = [LABEL, &seed.0, numbers.as_flattened()].concat();
            bytes.extend_from_slice(hmac::sign(key, &message).as_ref());
        }
        *draws += 1;
        bytes.truncate(size);
        Some(bytes)
    }

    pub(super) fn seed_image(&mut self, thread: Thread, address: u64) -> Option<()> {
        thread.write(address, &self.draw(IMAGE_STREAM, 16)?)
    }

    pub(super) fn handle(&mut self, call: &SystemCall) -> Option<Action> {
        let thread = call.thread;
        // The program may have closed the descriptor in another way, and reused its number.
        let is_intact = || {
            let device = thread.entry(format_args!("fd/{DESCRIPTOR}")).metadata();
            device.is_ok_and(|it| it.rdev() == libc::makedev(1, 9))
        };
        let [address, size] = match (call.number, call.arguments) {
            (libc::SYS_getrandom, [address, size, ..]) => [address, size],
            (libc::SYS_read | libc::SYS_pread64, [_, address, size, ..]) if is_intact() => {
                [address, size]
            }
            (libc::SYS_readv, [_, vector, (1..), ..]) if is_intact() => {
                thread.read_words(vector)?
            }
            (libc::SYS_close, _) => return is_intact().then_some(Action::Return(0)),
            (libc::SYS_close_range, [first, last, ..]) if self.edition > 0 && is_intact() => {
                return spare_device(first as u32, last as u32);
            }
            (libc::SYS_open, [path, flags, ..]) | (libc::SYS_openat, [_, path, flags, ..]) => {
                let is_device = flags as i32 & (libc::O_ACCMODE | libc::O_DIRECTORY) == 0
                    && [DEVICE, "/dev/random"].map(Path::new).contains(&&*thread.read_path(path)?);
                return (is_device && is_intact()).then_some(Action::Return(DESCRIPTOR as u64));
            }
            _ => return None,
        };
        let size = Some(size.min(DRAW_BYTES_MAX as u64)).filter(|it| *it > 0)?;
        thread.write(address, &self.draw(size, size as usize)?)?;
        Some(Action::Return(size))
    }
}

/// Keeps the device out of a range of descriptors that a parent closes for its child. One call
/// cannot close both sides of it, so the higher descriptors then stay open.
fn spare_device(first: u32, last: u32) -> Option<Action> {
    let [first, device, last] = [first, DESCRIPTOR as u32, last].map(u64::from);
    (first..=last).contains(&device).then_some(match (first < device, device < last) {
        (true, _) => Action::Rewrite([first, device - 1]),
        (false, true) => Action::Rewrite([device + 1, last]),
        (false, false) => Action::Return(0),
    })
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

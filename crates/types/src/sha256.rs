//! SHA-256, by the fastest implementation that this processor and this build have.
//!
//! `sha2` uses the SHA extensions, and plain Rust without them. With the feature `assembly`, such a
//! processor gets the assembly code of `ring`. A verifier that is built alone needs no C compiler.

use crate::Digest;
use sha2::Digest as _;
use std::io;

/// A hash in progress.
pub struct Sha256(Backend);

enum Backend {
    Sha2(sha2::Sha256),
    #[cfg(feature = "assembly")]
    Ring(ring::digest::Context),
}

#[cfg(feature = "assembly")]
#[inline]
fn sha2_uses_extensions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("sha");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

impl Default for Sha256 {
    #[inline]
    fn default() -> Self {
        #[cfg(feature = "assembly")]
        if !sha2_uses_extensions() {
            return Self(Backend::Ring(ring::digest::Context::new(&ring::digest::SHA256)));
        }
        Self(Backend::Sha2(sha2::Sha256::new()))
    }
}

impl Sha256 {
    /// Hashes the concatenation of the parts.
    #[must_use]
    pub fn of(parts: &[&[u8]]) -> Digest {
        let mut hash = Self::default();
        parts.iter().for_each(|part| hash.update(part));
        hash.finish()
    }

    /// Appends bytes.
    #[inline]
    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            Backend::Sha2(hash) => hash.update(bytes),
            #[cfg(feature = "assembly")]
            Backend::Ring(hash) => hash.update(bytes),
        }
    }

    /// Returns the digest.
    #[must_use]
    #[inline]
    pub fn finish(self) -> Digest {
        match self.0 {
            Backend::Sha2(hash) => Digest(hash.finalize().into()),
            #[cfg(feature = "assembly")]
            Backend::Ring(hash) => {
                let mut digest = Digest::ZERO;
                digest.0.copy_from_slice(hash.finish().as_ref());
                digest
            }
        }
    }
}

impl io::Write for Sha256 {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_backend_gives_the_same_digest_for_every_length() {
        let bytes: Vec<u8> = (0..=u8::MAX).collect();
        for input in (0..bytes.len()).map(|length| &bytes[..length]) {
            let backends = [
                Backend::Sha2(sha2::Sha256::new()),
                #[cfg(feature = "assembly")]
                Backend::Ring(ring::digest::Context::new(&ring::digest::SHA256)),
            ];
            for mut hash in backends.map(Sha256) {
                input.chunks(37).for_each(|part| hash.update(part));
                assert_eq!(hash.finish(), Digest(sha2::Sha256::digest(input).into()));
            }
        }
    }
}

//! The bounded queue of frames for one peer.

use bytes::Bytes;
use quorate_system::locked;
use std::{collections::VecDeque, sync::Mutex};
use tokio::sync::Notify;

/// The most bytes that wait for one peer: a pipeline of the longest batches. The queues share the
/// memory of a broadcast frame.
const QUEUE_BYTES_MAX: usize = 128 << 20;

/// The most frames that wait for one peer.
const QUEUE_FRAMES_MAX: usize = 65_536;

/// From this length on, a frame is dropped while an equal one waits.
const UNIQUE_BYTES_MIN: usize = 1 << 10;

/// How many of the newest frames are searched for an equal one.
const SEARCHED_FRAMES_MAX: usize = 1_024;

/// The frames that wait for one peer.
///
/// A link guarantees no delivery, and the protocols retransmit lost messages. So a full queue drops
/// its oldest frame, which is the least useful one. It also drops all frames while the peer is
/// down: outdated suspicions and positions would only mislead the peer when it returns.
pub(crate) struct SendQueue {
    waiting: Mutex<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    frames: VecDeque<Bytes>,
    bytes: usize,
    dropped: u64,
    up: bool,
}

impl SendQueue {
    pub(crate) fn new() -> Self {
        let waiting = State { up: true, ..State::default() };
        Self { waiting: Mutex::new(waiting), wake: Notify::new() }
    }

    /// Adds a frame, and drops the oldest ones that no longer fit.
    pub(crate) fn push(&self, frame: Bytes) {
        let mut waiting = locked(&self.waiting);
        if !waiting.up {
            waiting.dropped += 1;
            return;
        }
        let mut newest = waiting.frames.iter().rev().take(SEARCHED_FRAMES_MAX);
        if frame.len() >= UNIQUE_BYTES_MIN && newest.any(|other| *other == frame) {
            return;
        }
        waiting.bytes += frame.len();
        waiting.frames.push_back(frame);
        while waiting.bytes > QUEUE_BYTES_MAX || waiting.frames.len() > QUEUE_FRAMES_MAX {
            let Some(oldest) = waiting.frames.pop_front() else { break };
            waiting.bytes -= oldest.len();
            waiting.dropped += 1;
        }
        drop(waiting);
        self.wake.notify_one();
    }

    /// Records whether the peer is reachable. It counts as reachable until the first call.
    pub(crate) fn set_up(&self, up: bool) {
        let mut waiting = locked(&self.waiting);
        waiting.up = up;
        if !up {
            waiting.dropped += waiting.frames.len() as u64;
            waiting.frames.clear();
            waiting.bytes = 0;
        }
    }

    /// Takes frames, oldest first, until they total at least `bytes_max` or none is left.
    pub(crate) fn take(&self, bytes_max: usize, out: &mut Vec<Bytes>) {
        let mut waiting = locked(&self.waiting);
        let mut bytes = 0_usize;
        while let Some(frame) = waiting.frames.pop_front() {
            bytes += frame.len();
            waiting.bytes -= frame.len();
            out.push(frame);
            if bytes >= bytes_max {
                break;
            }
        }
    }

    /// Completes when a frame was pushed since the last call. Safe to cancel.
    pub(crate) async fn pushed(&self) {
        self.wake.notified().await;
    }

    /// Returns how many frames were dropped so far.
    pub(crate) fn dropped(&self) -> u64 {
        locked(&self.waiting).dropped
    }

    /// Returns how many bytes wait.
    pub(crate) fn bytes(&self) -> usize {
        locked(&self.waiting).bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_its_oldest_frames_and_counts_them() {
        let queue = SendQueue::new();
        let megabyte = |byte| Bytes::from(vec![byte; 1 << 20]);
        queue.push(Bytes::from_static(b"oldest"));
        for byte in 0..128 {
            queue.push(megabyte(byte));
        }
        assert_eq!((queue.dropped(), queue.bytes()), (1, 128 << 20));
        let mut out = Vec::new();
        queue.take(1, &mut out);
        assert_eq!(out, [megabyte(0)]);
    }

    #[test]
    fn a_peer_that_was_down_gets_only_frames_sent_after_its_return() {
        let queue = SendQueue::new();
        queue.push(Bytes::from_static(b"before"));
        queue.set_up(false);
        queue.push(Bytes::from_static(b"meanwhile"));
        queue.set_up(true);
        queue.push(Bytes::from_static(b"after"));
        let mut out = Vec::new();
        queue.take(usize::MAX, &mut out);
        assert_eq!(out, [Bytes::from_static(b"after")]);
        assert_eq!((queue.dropped(), queue.bytes()), (2, 0));
    }

    #[test]
    fn many_empty_frames_are_bounded_too() {
        let queue = SendQueue::new();
        (0..QUEUE_FRAMES_MAX + 10).for_each(|_| queue.push(Bytes::new()));
        assert_eq!(queue.dropped(), 10);
    }

    #[tokio::test]
    async fn a_push_before_the_wait_is_not_missed() {
        let queue = SendQueue::new();
        queue.push(Bytes::from_static(b"x"));
        queue.pushed().await;
    }

    #[test]
    fn a_large_frame_is_dropped_only_while_an_equal_one_waits() {
        let (queue, mut taken) = (SendQueue::new(), Vec::new());
        for _ in 0..2 {
            for (byte, length) in [(1, 2_000), (2, 2_000), (1, 2_000), (1, 5), (1, 5)] {
                queue.push(vec![byte; length].into());
            }
            assert_eq!(queue.bytes(), 4_010);
            queue.take(usize::MAX, &mut taken);
        }
    }
}

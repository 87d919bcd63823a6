//! Limits the work that one sequencer may cause at a replica.

/// The most orders that wait for their answers, and their total size.
pub(super) const ORDERS_MAX: usize = 128;
pub(super) const ORDER_BYTES_MAX: usize = 160 << 20;

/// The most reads that wait for the disk.
pub(super) const READS_MAX: usize = 8;

/// The most requests per second, and the most bytes per second in the answers to reads.
pub(super) const REQUESTS_PER_S: i64 = 2_000;
const BYTES_PER_S: i64 = 256 << 20;

/// What a job takes from the quota while it is open.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cost {
    /// An order of this many bytes.
    Order(usize),
    Read,
}

/// One sequencer's open jobs and recent requests. A new link does not reset it.
#[derive(Debug, Default)]
pub(super) struct Quota {
    orders: usize,
    order_bytes: usize,
    reads: usize,
    /// The requests and bytes that time has not paid for yet.
    requests: i64,
    bytes: i64,
    refilled_at: u64,
}

impl Quota {
    /// Counts a message that costs as much as `requests` requests. Returns whether to serve it.
    pub(super) fn take_requests(&mut self, now: u64, requests: i64) -> bool {
        let elapsed_ms = i64::try_from(now.saturating_sub(self.refilled_at)).unwrap_or(i64::MAX);
        let paid = |per_s: i64| (per_s / 1_000).saturating_mul(elapsed_ms);
        self.requests = (self.requests - paid(REQUESTS_PER_S)).max(0);
        self.bytes = (self.bytes - paid(BYTES_PER_S)).max(0);
        self.refilled_at = self.refilled_at.max(now);
        let has_room = self.requests + requests <= REQUESTS_PER_S;
        if has_room {
            self.requests += requests;
        }
        has_room
    }

    /// Counts the answer to a read. Its size is known only afterwards, so it delays later reads.
    pub(super) fn charge_bytes(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    pub(super) fn may_read(&self) -> bool {
        self.bytes < BYTES_PER_S
    }

    /// Counts a new job. Returns `false` if there is no room for it.
    pub(super) fn open(&mut self, cost: Cost) -> bool {
        match cost {
            Cost::Order(bytes)
                if self.orders < ORDERS_MAX && self.order_bytes + bytes <= ORDER_BYTES_MAX =>
            {
                self.orders += 1;
                self.order_bytes += bytes;
            }
            Cost::Read if self.reads < READS_MAX && self.may_read() => self.reads += 1,
            Cost::Order(_) | Cost::Read => return false,
        }
        true
    }

    pub(super) fn close(&mut self, cost: Cost) {
        match cost {
            Cost::Order(bytes) => {
                self.orders -= 1;
                self.order_bytes -= bytes;
            }
            Cost::Read => self.reads -= 1,
        }
    }
}

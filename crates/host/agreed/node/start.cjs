/**
 * From edition 1 on, keeps two processes or threads from drawing the same values before their first
 * request. A script that another server runs never sees a request, so this covers all its values.
 */
"use strict";

const { createHash, createHmac } = require("node:crypto");
const fs = require("node:fs");
const { basename, dirname, join } = require("node:path");
const { threadId } = require("node:worker_threads");
const { realNow } = require("./clock.cjs");
const { Clock, Stream, ofStart, setStart } = require("./stream.cjs");

/** Replaces the start-up stream, which is the same for all processes with one command. */
function install() {
  const isTraced = process.env.QUORATE_TRACED === "1";
  try {
    setStart(isTraced ? new Stream(tracedClock(), tracedKey()) : numberedStream());
  } catch {
    // With real values the instances may disagree, but nothing repeats.
    setStart(null);
  }
}

/** Returns a clock that follows the tracer's from request to request. Timers can advance it. */
function tracedClock() {
  let tracedMs = realNow();
  let shownMs = tracedMs;
  const clock = new Clock(tracedMs);
  clock.ends = Infinity;
  Object.defineProperty(clock, "tracedMs", { get: realNow });
  return Object.defineProperty(clock, "timeMs", {
    get() {
      const nowMs = realNow();
      if (nowMs !== tracedMs) {
        // Counters measure from `startMs`, and must not jump.
        clock.startMs += nowMs - shownMs;
        tracedMs = shownMs = nowMs;
      }
      return shownMs;
    },
    set(/** @type {number} */ timeMs) {
      shownMs = timeMs;
    },
  });
}

/**
 * Draws a key from the tracer, which has one stream for each size of draw. The size is unusual, and
 * depends on the script and the thread, because different ones may start in any order.
 */
function tracedKey() {
  const script = basename(process.argv[1] ?? "").replace(/\d/g, "");
  const key = Buffer.alloc(37 + 2 * ((hash(script).readUInt16BE() + threadId) % 1024));
  const device = fs.openSync("/dev/urandom", "r");
  fs.readSync(device, key);
  fs.closeSync(device);
  return hash(key);
}

/** Returns a stream for this start of the command; `null` if earlier ones may be forgotten. */
function numberedStream() {
  const shared = ofStart();
  const marker = process.env.QUORATE_STARTS_MARKER ?? "";
  if (!shared || !fs.existsSync(marker)) return null;
  // Different commands may start in any order, so they have different counters.
  const serial = appendByte(join(dirname(marker), hash(shared.key).toString("hex", 0, 2)));
  const key = createHmac("sha256", shared.key).update(`start ${serial}`).digest();
  return serial === 1 ? shared : new Stream(shared.clock, key);
}

/**
 * Appends a byte to a file, and returns the position after it, which no other process gets.
 *
 * @param {string} path
 */
function appendByte(path) {
  const file = fs.openSync(path, "a+");
  try {
    fs.writeSync(file, ".");
    // Node cannot tell a file's position, so this counts the bytes that others have added since.
    for (let later = 0; ; later++) {
      const { size } = fs.fstatSync(file);
      if (fs.readSync(file, Buffer.alloc(1)) === 0) return size - later;
    }
  } finally {
    fs.closeSync(file);
  }
}

/** @param {string | Buffer} data */
const hash = (data) => createHash("sha256").update(data).digest();

module.exports = { install };

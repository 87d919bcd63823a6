/**
 * A request's clock, and its streams of randomness.
 *
 * One stream per request is not enough: if a request does several things concurrently, it is
 * unpredictable which draws first. So each gets its own stream (`fork`), which is identified by
 * its parent and by the order in which it was started.
 */
"use strict";

const { createHmac } = require("node:crypto");
const { basename } = require("node:path");
const { threadId } = require("node:worker_threads");

/**
 * How long a request's clock applies, in ms. After that the real clock applies, so a loop that
 * waits for a time ends, and work that the request left running continues.
 */
const LEASE_MS = 30_000;

/** The real counter in ms, even after `performance.now` is replaced. Node 18's calls `process.hrtime`. */
const realCounter = process.version < "v20" ? () => process.uptime() * 1000 : performance.now.bind(performance);

/** The clock of one request, which all of its streams share. */
class Clock {
  /** @param {number} timeMs Unix ms */
  constructor(timeMs) {
    this.timeMs = timeMs;
    this.startMs = timeMs;
    this.beganMs = realCounter();
    this.ends = this.beganMs + LEASE_MS;
  }

  get holds() {
    return realCounter() < this.ends;
  }
}

/** The randomness of one sequential part of a program. */
class Stream {
  /**
   * @param {Clock} clock
   * @param {Buffer} key of the request
   * @param {number} high with `low`, the stream's name among those of the request
   * @param {number} low
   */
  constructor(clock, key, high = 0, low = 0) {
    this.clock = clock;
    this.key = key;
    this.high = high;
    this.low = low;
    this.blocks = 0;
    /** @type {number[]} the number of forks of each kind */
    this.forks = [];
    /** @type {(() => number) | undefined} the generator for `Math.random` */
    this.generator = undefined;
  }

  /**
   * Returns the stream's next bytes.
   *
   * @param {number} size
   * @returns {Buffer}
   */
  draw(size) {
    const drawn = Buffer.alloc(size); // Not from the shared pool, as callers may read `.buffer`.
    for (let at = 0; at < size; at += 32) {
      const name = `${this.high} ${this.low} ${this.blocks++}`;
      createHmac("sha256", this.key).update(name).digest().copy(drawn, at);
    }
    return drawn;
  }

  /**
   * Returns a stream for a concurrent operation. Its name is a cheap 64-bit mix, because this
   * happens for every promise.
   *
   * Forks are counted by kind, so that operations which Node starts at unpredictable times do not
   * change the numbers of those that the program starts.
   *
   * @param {number} kind below 16
   * @returns {Stream}
   */
  fork(kind) {
    const count = (this.forks[kind] ?? 0) + 1;
    this.forks[kind] = count;
    const number = count * 16 + kind;
    const high = Math.imul(this.high ^ number, 0x9e3779b1) ^ (this.low >>> 15);
    const low = Math.imul(this.low ^ high, 0x85ebca6b) ^ (high >>> 13);
    return new Stream(this.clock, this.key, high, low);
  }
}

/** @type {Buffer} */
let secret;

/** @type {Stream | null} */
let start = null;

/**
 * Sets the shared secret, and makes this process draw agreed values until its first request.
 *
 * @param {Buffer} shared
 */
function begin(shared) {
  secret = shared;
  const { QUORATE_START_SEED: seed, QUORATE_START_TIME: time, NODE_UNIQUE_ID } = process.env;
  if (!seed || !/^\d{1,14}$/.test(time ?? "")) return;
  // Different programs, threads and workers must not draw the same values. Folders, ports and
  // option values differ between instances, so they are not part of the name.
  const words = process.argv.slice(1).map((word) => basename(word));
  const command = words.filter((word) => /^[A-Za-z_.-]+$/.test(word)).join(" ");
  const name = `start ${seed} ${command} ${NODE_UNIQUE_ID ?? ""} ${threadId}`;
  start = new Stream(new Clock(Number(time)), keyOf(name));
}

/**
 * Returns the stream for code that runs before the first request.
 *
 * @returns {Stream | null}
 */
const ofStart = () => start;

/**
 * Returns the stream for a request with these headers, or `null` if it lacks the agreed ones.
 *
 * @param {import("node:http").IncomingHttpHeaders} fields
 * @returns {Stream | null}
 */
function ofFields({ "quorate-time": time, "quorate-seed": seed }) {
  if (!/^\d{1,14}$/.test(String(time)) || !/^[0-9a-f]{64}$/.test(String(seed))) return null;
  if (start) {
    // The first request has arrived. From now on, only requests have agreed values.
    start.clock.ends = 0;
    start = null;
    // Otherwise a child process that a request starts would draw the same values each time.
    delete process.env.QUORATE_START_SEED;
  }
  return new Stream(new Clock(Number(time)), keyOf(`request ${seed}`));
}

/** @param {string} text */
const keyOf = (text) => createHmac("sha256", secret).update(text).digest();

/** @param {Stream | null} stream the stream for code that runs before the first request */
function setStart(stream) {
  start = stream;
}

module.exports = { Clock, Stream, begin, ofFields, ofStart, realCounter, setStart };

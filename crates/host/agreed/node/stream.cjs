/**
 * A request's clock, and its streams of randomness.
 *
 * One stream a request would not be enough. Where a request does several things at once, chance
 * decides which of them draws first. So each of them gets a stream of its own (`fork`), named by
 * who started it and in which order.
 */
"use strict";

const { createHmac } = require("node:crypto");
const { basename } = require("node:path");
const { threadId } = require("node:worker_threads");

/**
 * How long a request's clock holds, in ms. A loop that waits for a time ends then, and what a
 * request leaves running goes on with the real clock.
 */
const LEASE_MS = 30_000;

/** The real counter of ms, also once the program has another one. */
const realCounter = performance.now.bind(performance);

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

/** The randomness of one piece of a program, which does one thing after the other. */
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
    /** @type {number[]} how many things were started, by their kind */
    this.forks = [];
    /** @type {(() => number) | undefined} what `Math.random` draws from */
    this.generator = undefined;
  }

  /**
   * The stream's next bytes.
   *
   * @param {number} size
   * @returns {Buffer}
   */
  draw(size) {
    const drawn = Buffer.alloc(size); // Not from the pool that buffers share: some read `.buffer`.
    for (let at = 0; at < size; at += 32) {
      const name = `${this.high} ${this.low} ${this.blocks++}`;
      createHmac("sha256", this.key).update(name).digest().copy(drawn, at);
    }
    return drawn;
  }

  /**
   * A stream for something that runs at the same time. It is named by 64 bits that are mixed
   * quickly, since this happens for every promise.
   *
   * Things are counted by kind. What Node starts when it suits it must not change the numbers of
   * what the program itself starts.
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
 * Has this process share a secret, and draw agreed values until its first request.
 *
 * @param {Buffer} shared
 */
function begin(shared) {
  secret = shared;
  const { QUORATE_START_SEED: seed, QUORATE_START_TIME: time, NODE_UNIQUE_ID } = process.env;
  if (!seed || !/^\d{1,14}$/.test(time ?? "")) return;
  // Programs, threads and workers that are started one after the other must not draw the same.
  // Folders, ports and values differ between instances, so that they are no part of the name.
  const words = process.argv.slice(1).map((word) => basename(word));
  const command = words.filter((word) => /^[A-Za-z_.-]+$/.test(word)).join(" ");
  const name = `start ${seed} ${command} ${NODE_UNIQUE_ID ?? ""} ${threadId}`;
  start = new Stream(new Clock(Number(time)), keyOf(name));
}

/**
 * The stream for code that works for no request.
 *
 * @returns {Stream | null}
 */
const ofStart = () => start;

/**
 * The stream of a request with these fields; `null` for one without them.
 *
 * @param {import("node:http").IncomingHttpHeaders} fields
 * @returns {Stream | null}
 */
function ofFields({ "quorate-time": time, "quorate-seed": seed }) {
  if (!/^\d{1,14}$/.test(String(time)) || !/^[0-9a-f]{64}$/.test(String(seed))) return null;
  if (start) {
    // The first request is there: from now on only requests have agreed values.
    start.clock.ends = 0;
    start = null;
    // A program that a request starts would draw the same each time.
    delete process.env.QUORATE_START_SEED;
  }
  return new Stream(new Clock(Number(time)), keyOf(`request ${seed}`));
}

/** @param {string} text */
const keyOf = (text) => createHmac("sha256", secret).update(text).digest();

module.exports = { Clock, Stream, begin, ofFields, ofStart, realCounter };

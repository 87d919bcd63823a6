/**
 * For which request a piece of code works.
 *
 * This does what `AsyncLocalStorage` does, but gives each promise a stream of its own:
 * `Promise.all(files.map(async (file) => ..))` goes on in any order, and everybody must draw the
 * same all the same.
 */
"use strict";

const { createHook, executionAsyncResource } = require("node:async_hooks");
const { ofStart } = require("./stream.cjs");

/** @typedef {InstanceType<typeof import("./stream.cjs").Stream>} Stream */

/**
 * What a program does several of at once, with callbacks that come in any order. All else, such as
 * ticks and timers, comes in the order in which it was started, and goes on with the same stream.
 */
const PARALLEL = new Map([
  ["PROMISE", 1],
  ["FSREQCALLBACK", 2],
  ["GETADDRINFOREQWRAP", 3],
  ["PBKDF2REQUEST", 4],
  ["SCRYPTREQUEST", 5],
  ["RANDOMBYTESREQUEST", 6],
  ["ZLIB", 7],
]);

/** The kind of the stream for callbacks that come in no request's context. */
const STRAY = 0;

/** @type {WeakMap<object, Stream | undefined>} */
const streams = new WeakMap();

/**
 * Requests without a complete answer: the first stream of each, and the one for stray callbacks.
 *
 * @type {Map<Stream, Stream>}
 */
const open = new Map();

/** @type {(timer: any, stream: Stream) => void} */
let onTimer = () => {};

/**
 * Begins to follow the program.
 *
 * @param {(timer: any, stream: Stream) => void} timerStarted is called for each timer of a request
 */
function install(timerStarted) {
  onTimer = timerStarted;
  createHook({
    init(id, type, trigger, resource) {
      const stream = streams.get(executionAsyncResource()) ?? ofStart();
      if (!stream?.clock.holds) return;
      const kind = PARALLEL.get(type);
      streams.set(resource, kind ? stream.fork(kind) : stream);
      if (type === "Timeout") onTimer(resource, stream);
    },
  }).enable();
}

/**
 * Runs a function for a request.
 *
 * @template T
 * @param {Stream} stream
 * @param {() => T} run
 * @returns {T}
 */
function within(stream, run) {
  const resource = executionAsyncResource();
  const before = streams.get(resource);
  streams.set(resource, stream);
  try {
    return run();
  } finally {
    streams.set(resource, before);
  }
}

/**
 * Says that a request is handled from now on.
 *
 * @param {Stream} stream
 * @returns {() => void} to call at its end
 */
function opened(stream) {
  open.set(stream, stream.fork(STRAY));
  return () => open.delete(stream);
}

/**
 * The stream to draw from; `null` where values are real.
 *
 * @returns {Stream | null}
 */
function agreed() {
  let stream = streams.get(executionAsyncResource()) ?? ofStart();
  if (open.size === 1) {
    // Callbacks of connection pools come in another request's context, or in none. Behind a quorum
    // one request is handled at a time, so it is that one's. It has a stream for them alone, since
    // a timer that has no part in the request may draw from it, too.
    const [[only, stray]] = open;
    if (stream?.key !== only.key) stream = stray;
  }
  return stream?.clock.holds ? stream : null;
}

module.exports = { agreed, install, opened, within };

/**
 * Tracks which request the running code belongs to.
 *
 * This works like `AsyncLocalStorage`, but gives each promise its own stream. The branches of
 * `Promise.all(files.map(async (file) => ..))` resume in any order, and each must still draw the
 * same values in every instance.
 */
"use strict";

const { createHook, executionAsyncResource } = require("node:async_hooks");
const { ofStart } = require("./stream.cjs");

/** @typedef {InstanceType<typeof import("./stream.cjs").Stream>} Stream */

/**
 * The kinds of concurrent operations, whose callbacks come in any order. All others, such as ticks
 * and timers, complete in the order in which they were started, and keep the same stream.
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

/** The kind of stream for callbacks that run outside any request's context. */
const STRAY = 0;

/** The stream of each resource. Older versions of Node cannot parse the faster map. */
const streams = parseInt(process.versions.node) > 16 ? require("./attached.cjs") : new WeakMap();

/**
 * Maps the first stream of each unfinished request to its stream for stray callbacks.
 *
 * @type {Map<Stream, Stream>}
 */
const open = new Map();

/** @type {(timer: any, stream: Stream) => void} */
let onTimer = () => {};

/**
 * Starts to track the program's asynchronous operations.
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
 * Runs a function in the context of a request.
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
 * Registers a request that is being handled.
 *
 * @param {Stream} stream
 * @returns {() => void} the function to call when the request ends
 */
function opened(stream) {
  open.set(stream, stream.fork(STRAY));
  return () => open.delete(stream);
}

/**
 * Returns the stream to draw from, or `null` if real values apply.
 *
 * @returns {Stream | null}
 */
function agreed() {
  let stream = streams.get(executionAsyncResource()) ?? ofStart();
  if (open.size === 1) {
    // Callbacks of connection pools run in another request's context, or in none. A replica sends
    // one request at a time, so they belong to that one. They get a separate stream, because a
    // timer that is unrelated to the request may draw from it too.
    const [[only, stray]] = open;
    if (stream?.key !== only.key) stream = stray;
  }
  return stream?.clock.holds ? stream : null;
}

/** @param {typeof onTimer} timerStarted replaces the function that `install` was given */
function setTimerHook(timerStarted) {
  onTimer = timerStarted;
}

module.exports = { agreed, install, opened, setTimerHook, within };

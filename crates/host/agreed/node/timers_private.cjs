/**
 * From edition 5 on, a program gets this file as `timers.cjs`. A slower instance has more turns of a
 * timer while it waits for something else, and that must not move the clock that all code shares.
 * So each turn has a view of the clock. Its time reaches other code only through a promise that it
 * settles.
 */
"use strict";

const { executionAsyncResource } = require("node:async_hooks");
const { promiseHooks } = require("node:v8");
const { moveClock } = require("./clock.cjs");
const { setTimerHook, within } = require("./context.cjs");

/** @typedef {InstanceType<typeof import("./stream.cjs").Stream>} Stream */
/** @typedef {InstanceType<typeof import("./stream.cjs").Clock>} Clock */

/** The session tier sets this global. It counts the timers of a request on one clock. */
const IGNORED_MAX = Symbol.for("quorate.ignoredTimersMax");

/** The stream of each resource. Up to Node 16, `context.cjs` keeps them to itself. */
const streams = parseInt(process.versions.node) > 16 ? require("./attached.cjs") : null;

let watchesPromises = false;

/**
 * Only the clock of `start.cjs` has this member. It outlives requests, and so may its timers.
 *
 * @param {Clock} clock
 */
const tracedMs = (clock) => Reflect.get(clock, "tracedMs");

/** @param {Clock} clock */
const sharedOf = (clock) => (clock instanceof ClockView ? clock.shared : clock);

/** Shows the later of a timer's time and the shared clock. */
class ClockView {
  /** @param {Clock} clock the one whose time it begins with, which may be a view too */
  constructor(clock) {
    /** @type {Clock} */
    this.shared = sharedOf(clock);
    this.ownMs = clock.timeMs;
    this.setAtMs = tracedMs(this.shared);
  }

  get timeMs() {
    return Math.max(this.ownMs, this.shared.timeMs);
  }

  set timeMs(timeMs) {
    this.ownMs = timeMs;
  }

  /** Whether no request has begun since, so that code may still wait for this timer. */
  get isCurrent() {
    return tracedMs(this.shared) === this.setAtMs;
  }

  get startMs() {
    return this.shared.startMs;
  }

  get beganMs() {
    return this.shared.beganMs;
  }

  get ends() {
    return this.shared.ends;
  }

  get holds() {
    return this.shared.holds;
  }
}

/** Draws from another stream, and has its own clock. */
class StreamView {
  /**
   * @param {Stream} stream
   * @param {Clock} clock
   */
  constructor(stream, clock) {
    /** @type {Stream} that of another view, so that views do not form a chain */
    this.stream = Reflect.get(stream, "stream") ?? stream;
    this.clock = clock;
    this.key = stream.key;
  }

  get generator() {
    return this.stream.generator;
  }

  set generator(generator) {
    this.stream.generator = generator;
  }

  /** @param {number} size */
  draw(size) {
    return this.stream.draw(size);
  }

  /** @param {number} kind */
  fork(kind) {
    return Object.assign(this.stream.fork(kind), { clock: this.clock });
  }
}

/** Replaces the handling of timers. */
function install() {
  setTimerHook(moveClockIfAwaited);
}

/**
 * @param {any} timer of Node's class `Timeout`
 * @param {Stream} stream
 */
function moveClockIfAwaited(timer, stream) {
  const plain = timer._onTimeout;
  if (typeof plain !== "function") return;
  const view = new ClockView(stream.clock);
  const isPrivate = streams !== null && !(IGNORED_MAX in globalThis);
  /** @this {unknown} */
  function inView(/** @type {any[]} */ ...args) {
    if (!watchesPromises) watchPromises();
    // What one turn starts must not see the time of later ones.
    const turn = /** @type {any} */ (new StreamView(stream, new ClockView(view)));
    return within(turn, () => plain.apply(this, args));
  }
  const callback = isPrivate ? inView : plain;
  timer._onTimeout = callback;
  moveClock(timer, isPrivate ? /** @type {any} */ ({ clock: view }) : stream);
  const moving = timer._onTimeout;
  if (moving === callback) {
    timer._onTimeout = plain;
    return;
  }
  timer._onTimeout = function (/** @type {any[]} */ ...args) {
    // A program calls `unref` only after it has set the timer.
    return (timer.hasRef() && view.isCurrent ? moving : plain).apply(this, args);
  };
}

/** Lets time pass from the code that settles a promise to the code that waits for it. */
function watchPromises() {
  watchesPromises = true;
  promiseHooks.createHook({
    settled: (promise) => passTimeOn(executionAsyncResource(), promise),
    // A promise that is resolved with another one waits for that.
    init: (_promise, parent) => void (parent && passTimeOn(parent, executionAsyncResource())),
  });
}

/**
 * Moves the clock of one resource to the time of another, if that has a view of the same clock.
 *
 * @param {object} from
 * @param {object} to
 */
function passTimeOn(from, to) {
  const view = streams?.get(from)?.clock;
  if (!(view instanceof ClockView)) return;
  const waiting = streams?.get(to)?.clock;
  if (!waiting || waiting === view || sharedOf(waiting) !== view.shared || !view.isCurrent) return;
  waiting.timeMs = Math.max(waiting.timeMs, view.timeMs);
}

module.exports = { install };

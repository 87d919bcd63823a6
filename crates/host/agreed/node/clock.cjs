/** Replaces `Date`, `performance.now` and `process.hrtime`, and lets timers advance them. */
"use strict";

const { agreed, install: follow } = require("./context.cjs");
const { realCounter } = require("./stream.cjs");

/** @typedef {InstanceType<typeof import("./stream.cjs").Stream>} Stream */

const RealDate = Date;
const realNow = Date.now;

const now = () => agreed()?.clock.timeMs ?? realNow();

/** How long a request has agreed counters, in ms. Some programs limit their work by them. */
const COUNTERS_AGREED_MS = 5000;

/** The global in which the session tier sets how many timers of a request are ignored. */
const IGNORED_MAX = Symbol.for("quorate.ignoredTimersMax");

/** @type {WeakMap<object, number>} */
const ignored = new WeakMap();

/** Replaces the clocks. */
function install() {
  follow(moveClock);
  replaceCounters();
  // A proxy remains the same class for `instanceof`, `.constructor ===` and subclasses.
  /** @type {DateConstructor} */
  const AgreedDate = new Proxy(RealDate, {
    apply: () => new RealDate(now()).toString(),
    construct: (target, args, made) =>
      Reflect.construct(target, args.length ? args : [now()], made === AgreedDate ? target : made),
  });
  globalThis.Date = AgreedDate;
  RealDate.now = now;
  RealDate.prototype.constructor = AgreedDate;
}

/**
 * Replaces the counters, because programs show a request's duration in responses. The agreed
 * counters advance only by the timers that the request waited for.
 */
function replaceCounters() {
  const { hrtime } = process;
  /** Returns the counter in whole ms, so that differences are exact; `null` if it is real. */
  const counted = () => {
    const clock = agreed()?.clock;
    if (!clock || realCounter() - clock.beganMs > COUNTERS_AGREED_MS) return null;
    return Math.ceil(clock.beganMs) + clock.timeMs - clock.startMs;
  };
  Object.defineProperties(performance, Object.getOwnPropertyDescriptors({ now: () => counted() ?? realCounter() }));

  // The two counters have different origins.
  const apartNs = hrtime.bigint() - BigInt(Math.round(realCounter() * 1e6));
  const bigint = () => {
    const ms = counted();
    return ms === null ? hrtime.bigint() : apartNs + BigInt(ms) * 1_000_000n;
  };
  /** @param {[number, number]} [since] */
  const agreedTime = (since) => {
    if (counted() === null) return hrtime(since);
    const [seconds, rest] = since ?? [0, 0];
    const ns = bigint() - BigInt(seconds) * 1_000_000_000n - BigInt(rest);
    return /** @type {[number, number]} */ ([Number(ns / 1_000_000_000n), Number(ns % 1_000_000_000n)]);
  };
  process.hrtime = Object.assign(agreedTime, { bigint });
}

/**
 * Advances a request's clock to the time for which a timer was set. Otherwise the clock stands
 * still, and `while (Date.now() < end) await sleep(100)` would never end.
 *
 * @param {any} timer of Node's class `Timeout`, whose members have had these names since Node 11
 * @param {Stream} stream
 */
function moveClock(timer, { clock }) {
  const { _onTimeout: callback, _idleTimeout: delay } = timer;
  // Node's internal timers keep no process alive. They are set unpredictably, and must not count.
  if (!timer.hasRef?.() || typeof callback !== "function") return;
  let at = clock.timeMs;
  timer._onTimeout = function (/** @type {any[]} */ ...args) {
    if (isIgnored(delay, clock)) return callback.apply(this, args);
    at += delay;
    clock.timeMs = Math.max(clock.timeMs, at);
    return callback.apply(this, args);
  };
}

/**
 * Returns whether a zero-delay timer leaves the clock alone. In the session tier a request's first
 * ones do, because only a restarted instance runs a library's one-time work in them.
 *
 * @param {number} delay
 * @param {object} clock
 */
function isIgnored(delay, clock) {
  const count = ignored.get(clock) ?? 0;
  if (delay > 1 || count >= Number(Reflect.get(globalThis, IGNORED_MAX) ?? 0)) return false;
  ignored.set(clock, count + 1);
  return true;
}

module.exports = { install, moveClock, realNow };

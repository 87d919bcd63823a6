/** The clocks: `Date`, `performance.now` and `process.hrtime`, and how timers move them. */
"use strict";

const { agreed, install: follow } = require("./context.cjs");
const { realCounter } = require("./stream.cjs");

/** @typedef {InstanceType<typeof import("./stream.cjs").Stream>} Stream */

const RealDate = Date;
const realNow = Date.now;

const now = () => agreed()?.clock.timeMs ?? realNow();

/** How long a request has agreed counters, in ms. Some programs limit their work by them. */
const COUNTERS_AGREED_MS = 5000;

/** The global by which the session tier says how many timers of a request are ignored. */
const IGNORED_MAX = Symbol.for("quorate.ignoredTimersMax");

/** @type {WeakMap<object, number>} */
const ignored = new WeakMap();

/** Replaces the clocks. */
function install() {
  follow(moveClock);
  replaceCounters();
  // Still the same class to `instanceof`, `.constructor ===` and subclasses.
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
 * What a request took shows in answers. By these counters it took nothing, but for the timers that
 * it waited for.
 */
function replaceCounters() {
  const { hrtime } = process;
  /** The counter in ms; `null` where it is real. Whole numbers, so that differences are exact. */
  const counted = () => {
    const clock = agreed()?.clock;
    if (!clock || realCounter() - clock.beganMs > COUNTERS_AGREED_MS) return null;
    return Math.ceil(clock.beganMs) + clock.timeMs - clock.startMs;
  };
  performance.now = () => counted() ?? realCounter();

  // Both count from different moments.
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
 * Has a request's clock reach the time for which a timer was set. It stands still otherwise, and
 * `while (Date.now() < end) await sleep(100)` would not end.
 *
 * @param {any} timer of Node's class `Timeout`, whose members have had these names since Node 11
 * @param {Stream} stream
 */
function moveClock(timer, { clock }) {
  const { _onTimeout: callback, _idleTimeout: delay } = timer;
  // Node's own timers keep no process alive. They are set by chance, and must not count.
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
 * Whether a timer without a delay leaves the clock alone. In the session tier the first ones of a
 * request do: a restarted instance runs a library's one-time work in them, and the others do not.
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

module.exports = { install };

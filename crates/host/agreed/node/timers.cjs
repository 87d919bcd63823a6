/** From edition 1 on, keeps timers that no request waits for from moving the clock. */
"use strict";

const { moveClock } = require("./clock.cjs");
const { setTimerHook } = require("./context.cjs");

/** @typedef {InstanceType<typeof import("./stream.cjs").Stream>} Stream */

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
  moveClock(timer, stream);
  const moving = timer._onTimeout;
  if (moving === plain) return;
  // Only the clock of `start.cjs` has this member. It outlives requests, and so may its timers.
  const tracedMs = () => Reflect.get(stream.clock, "tracedMs");
  const setAtMs = tracedMs();
  timer._onTimeout = function (/** @type {any[]} */ ...args) {
    // A program calls `unref` only after it has set the timer.
    const isAwaited = timer.hasRef() && tracedMs() === setAtMs;
    return (isAwaited ? moving : plain).apply(this, args);
  };
}

module.exports = { install };

/** A program with the mechanism `timers` gets this file as `clock.cjs`. The tracer has its clocks. */
"use strict";

const { install: follow } = require("./context.cjs");

/** Leaves a timer as it is. */
function moveClock() {}

/** Only begins to track which request the running code belongs to. */
function install() {
  follow(moveClock);
}

module.exports = { install, moveClock, realNow: Date.now };

/**
 * An unchanged Node program sees the agreed clock and draws the agreed randomness.
 *
 * Node runs this file before the program, as `NODE_OPTIONS` names it after `--require`. While a
 * request with `Quorate-Time` and `Quorate-Seed` is handled, the ordinary functions give the same
 * values in every instance that has the same secret. Everything else, and timers, stay real. Read
 * the files in this order:
 *
 * | file | holds |
 * |---|---|
 * | `stream.cjs` | a request's clock, and its streams of randomness |
 * | `context.cjs` | for which request a piece of code works |
 * | `clock.cjs` | `Date` and other clocks, and how timers move them |
 * | `randomness.cjs` | `Math.random` and `crypto` |
 * | `servers.cjs` | where servers begin to handle a request |
 *
 * The replica sets these variables. Without the first, nothing is replaced.
 *
 * - `QUORATE_SECRET_FILE`: a file with the secret that all instances share.
 * - `QUORATE_START_SEED`, `QUORATE_START_TIME`: seed and time (Unix ms) for what the program draws
 *   before its first request. The seed is another one for each start, except for a start after
 *   which every request is executed again: a program would else give the ids of its last run once
 *   more.
 */
"use strict";

const { readFileSync } = require("node:fs");

const path = process.env.QUORATE_SECRET_FILE;
if (path) {
  const secret = readSecret(path);
  const stream = require("./stream.cjs");
  stream.begin(secret);
  require("./clock.cjs").install();
  require("./randomness.cjs").install();
  require("./servers.cjs").install();
  // For `import { randomUUID } from "node:crypto"`.
  require("node:module").syncBuiltinESMExports();
}

/**
 * The program would disagree with the other instances without it, so that it does not start.
 *
 * @param {string} path
 * @returns {Buffer}
 */
function readSecret(path) {
  let reason = "it is too short";
  try {
    const secret = Buffer.from(readFileSync(path, "latin1").trim(), "latin1");
    if (secret.length >= 32) return secret;
  } catch (error) {
    reason = String(error);
  }
  console.error(`quorate: ${path} holds no secret of the instances: ${reason}`);
  return process.exit(1);
}

/**
 * Gives an unmodified Node program the agreed clock and the agreed randomness.
 *
 * Node runs this file before the program, because `NODE_OPTIONS` has `--require`. While a request
 * with `Quorate-Time` and `Quorate-Seed` is handled, the standard functions return the same values
 * in every instance that has the same secret. Timers and everything else stay real. Programs can
 * see names and line numbers of these files in stack traces. Read the files in this order:
 *
 * | file | holds |
 * |---|---|
 * | `stream.cjs`, `start.cjs` | the clock and the streams of a request, and before the first |
 * | `context.cjs`, `attached.cjs` | which request the running code belongs to |
 * | `clock.cjs`, `timers.cjs` | `Date` and other clocks, and how timers move them |
 * | `randomness.cjs` | `Math.random` and `crypto` |
 * | `servers.cjs` | where servers begin to handle a request |
 *
 * The replica sets these variables. Without the first, nothing is replaced.
 *
 * - `QUORATE_SECRET_FILE`: a file with the secret that all instances share.
 * - `QUORATE_START_TIME`: the time (Unix ms) before the first request.
 * - `QUORATE_START_SEED`: the seed before the first request. It differs for each start, unless
 *   every request is replayed after that start. Otherwise a program would give out the ids of its
 *   last run again.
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
 * Reads the secret, or exits: without it the program would disagree with the other instances.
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

// This comes last, because programs can see the line numbers above.
if (path && process.env.QUORATE_TRACED === "1") require("./traced.cjs").install();
if (path && process.env.QUORATE_EDITION) {
  require("./start.cjs").install();
  require("./timers.cjs").install();
}

/** Replaces `Math.random`, and the random functions of `node:crypto` and of Web Crypto. */
"use strict";

const crypto = require("node:crypto");
const { agreed } = require("./context.cjs");

const real = { ...crypto, random: Math.random };
/** @type {any} */
const web = Object.getPrototypeOf(crypto.webcrypto);
const { getRandomValues } = web;

/** Replaces the functions. */
function install() {
  const randomBytes = either((size) => {
    // The real function refuses an invalid size.
    const stream = Number.isInteger(size) && size >= 0 ? agreed() : null;
    return stream ? stream.draw(size) : real.randomBytes(size);
  });
  Object.assign(crypto, {
    randomBytes,
    randomUUID,
    randomFillSync: fill,
    randomFill: either(fill),
    randomInt: either(randomInt),
  });
  for (const name of ["pseudoRandomBytes", "prng", "rng"]) {
    Object.defineProperty(crypto, name, { value: randomBytes, configurable: true, writable: true });
  }
  web.getRandomValues = function (/** @type {any} */ array) {
    getRandomValues.call(this, array);
    return fill(array);
  };
  web.randomUUID = () => randomUUID();
  Math.random = random;
}

/**
 * Wraps a function so that it also accepts a callback as its last argument.
 *
 * @param {(...args: any[]) => any} draw
 * @returns {(...args: any[]) => any}
 */
function either(draw) {
  return (...args) => {
    const done = args.at(-1);
    if (typeof done !== "function") return draw(...args);
    const drawn = draw(...args.slice(0, -1));
    setImmediate(done, null, drawn);
  };
}

/**
 * Fills an array or a part of it. The real function is called first, so that it refuses invalid
 * arguments.
 *
 * @param {any} array
 * @param {number} offset
 * @param {number} [size]
 */
function fill(array, offset = 0, size) {
  real.randomFillSync(array, offset, size);
  const stream = agreed();
  if (!stream) return array;
  const unit = array.BYTES_PER_ELEMENT ?? 1;
  const length = size === undefined ? array.byteLength - offset * unit : size * unit;
  const start = (array.byteOffset ?? 0) + offset * unit;
  new Uint8Array(array.buffer ?? array, start, length).set(stream.draw(length));
  return array;
}

/**
 * @param {number} min
 * @param {number} [max]
 */
function randomInt(min, max) {
  const [from, to] = max === undefined ? [0, min] : [min, max];
  const any = real.randomInt(from, to);
  const stream = agreed();
  if (!stream) return any;
  // 128 bits for a range of at most 48: no number is noticeably more likely than another.
  return from + Number(BigInt(`0x${stream.draw(16).toString("hex")}`) % BigInt(to - from));
}

/** @param {import("node:crypto").RandomUUIDOptions} [options] */
function randomUUID(options) {
  const stream = agreed();
  if (!stream) return real.randomUUID(options);
  const bytes = stream.draw(16);
  bytes[6] = (bytes[6] & 0x0f) | 0x40;
  bytes[8] = (bytes[8] & 0x3f) | 0x80;
  const hex = bytes.toString("hex");
  return hex.replace(/(.{8})(.{4})(.{4})(.{4})(.{12})/, "$1-$2-$3-$4-$5");
}

function random() {
  const stream = agreed();
  if (!stream) return real.random();
  stream.generator ??= generator(stream.draw(16));
  return stream.generator();
}

/**
 * Returns a fast generator (sfc32), because programs may draw very many numbers. Values that must
 * be unpredictable come from `crypto`, as they do without Quorate.
 *
 * @param {Buffer} seed
 * @returns {() => number}
 */
function generator(seed) {
  let [a, b, c, count] = [0, 4, 8, 12].map((at) => seed.readInt32LE(at));
  const next = () => {
    const sum = (a + b + count) | 0;
    count = (count + 1) | 0;
    a = b ^ (b >>> 9);
    b = (c + (c << 3)) | 0;
    c = (((c << 21) | (c >>> 11)) + sum) | 0;
    return sum >>> 0;
  };
  return () => ((next() >>> 5) * 2 ** 26 + (next() >>> 6)) / 2 ** 53;
}

module.exports = { install };

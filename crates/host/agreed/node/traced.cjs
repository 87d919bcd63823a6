/**
 * Covers `node:vm` contexts and `crypto.randomUUIDv7`, whose generators the tracer cannot reach.
 *
 * It is loaded only if `QUORATE_TRACED` is 1, so that logs of untraced programs replay unchanged.
 */
"use strict";

const crypto = require("node:crypto");
const vm = require("node:vm");
const { agreed } = require("./context.cjs");

// The agreed functions, before the program can mock them.
const { now } = Date;
const { random } = Math;
const { randomUUID } = crypto;

/** Replaces the functions. */
function install() {
  coverContexts();
  replaceUuidV7();
  require("node:module").syncBuiltinESMExports();
}

/** Prepares each context before its first script. A context has its own `Date` and `Math`. */
function coverContexts() {
  const { createContext } = vm;
  const { runInContext } = vm.Script.prototype;
  const setup = new vm.Script(`"use strict"; (${replaceInContext}).bind(null, this)`, {
    filename: "quorate:context",
  });
  const prepared = new WeakSet();

  /** @param {import("node:vm").Context} context */
  const prepare = (context) => {
    if (prepared.has(context)) return context;
    const replace = runInContext.call(setup, context); // This refuses an invalid context.
    prepared.add(context);
    const hadDate = Object.hasOwn(context, "Date");
    try {
      replace(now, random);
      // Node copies assigned globals to the program's object. The context keeps its own.
      if (!hadDate) delete context.Date;
    } catch {
      // The program's object hides or protects built-ins. `Date` then shows the tracer's clock.
    }
    return context;
  };

  vm.createContext = (...args) => prepare(createContext(...args));
  // `runInNewContext` bypasses the exported `createContext`, but calls this method.
  vm.Script.prototype.runInContext = function (context, options) {
    return runInContext.call(this, prepare(context), options);
  };
}

/**
 * Is compiled inside a context, so it must use nothing else from this file. Scripts must get no
 * object of the main context, because its constructor leads to `process`.
 *
 * @param {typeof globalThis} scope
 * @param {() => number} outerNow
 * @param {() => number} outerRandom
 */
function replaceInContext(scope, outerNow, outerRandom) {
  /** @param {() => number} outer */
  const wrap = (outer) => () => {
    try {
      return outer();
    } catch {
      // The original error belongs to the main context.
      throw new RangeError("Maximum call stack size exceeded");
    }
  };
  // A `Math` or `Date` that the program passed in stays as it is.
  const OwnObject = {}.constructor;
  if (Math instanceof OwnObject) Math.random = wrap(outerRandom);
  if (!(Date instanceof OwnObject)) return;

  const RealDate = Date;
  const { construct } = Reflect;
  const time = wrap(outerNow);
  /** @type {DateConstructor} */
  const AgreedDate = new Proxy(RealDate, {
    apply: () => new RealDate(time()).toString(),
    construct: (target, args, made) =>
      construct(target, args.length ? args : [time()], made === AgreedDate ? target : made),
  });
  scope.Date = AgreedDate;
  RealDate.now = time;
  RealDate.prototype.constructor = AgreedDate;
}

/** Replaces `randomUUIDv7`, if this version of Node has it. */
function replaceUuidV7() {
  const real = Reflect.get(crypto, "randomUUIDv7");
  if (!real) return;
  /** @param {import("node:crypto").RandomUUIDOptions} [options] */
  const randomUUIDv7 = (options) => {
    const realId = real(options); // This refuses invalid options.
    if (!agreed()) return realId;
    const time = Math.trunc(now()).toString(16).padStart(12, "0");
    return `${time.slice(0, 8)}-${time.slice(8)}-7${randomUUID().slice(15)}`;
  };
  Object.assign(crypto, { randomUUIDv7 });
}

module.exports = { install };

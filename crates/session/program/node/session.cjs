/**
 * Makes an unchanged Node program tell the gate the request of each database statement.
 *
 * The client side names each request in the header `Quorate-Request`. When a connection of
 * node-postgres switches to another request, this module sets `quorate.session` to that name.
 * With postgres.js, each query gets a comment with the name.
 * A statement outside of a request has no name, and may only read.
 */
"use strict";

const { AsyncLocalStorage, AsyncResource } = require("node:async_hooks");
const { rmSync } = require("node:fs");
const http = require("node:http");
const https = require("node:https");
const Module = require("node:module");
const { promiseHooks } = require("node:v8");

/** The name of the request that the running code serves. */
const current = new AsyncLocalStorage();

/** The property with the last request that a connection served. */
const BOUND = Symbol("quorate.session");

/** The property with the comment before a query of postgres.js. */
const COMMENT = Symbol("quorate.comment");

/** The errors whose positions are already corrected. Several queries can fail with one error. */
const unmarked = new WeakSet();

/** @typedef {(this: any, ...args: any[]) => any} Method */

if (process.env.QUORATE_SECRET_FILE) {
  // This limit lets a loop end that polls the clock with `setTimeout(.., 0)`.
  Reflect.set(globalThis, Symbol.for("quorate.ignoredTimersMax"), 100);
  for (const { prototype } of [http.Server, https.Server]) {
    prototype.emit = wrapEmit(prototype.emit);
  }
  // postgres.js is an ES module that does not export its class of queries, but they are promises.
  promiseHooks.onInit((promise) => {
    const { constructor } = promise;
    if (constructor === Promise) return;
    if (constructor?.name === "Query") markQueries(constructor.prototype);
  });
  const load = /** @type {any} */ (Module)._load;
  /** @type {any} */ (Module)._load = /** @type {Method} */ (
    function (name, ...rest) {
      const loaded = load.call(this, name, ...rest);
      if (/(^|[\\/])pg([\\/]lib([\\/]index(\.js)?)?)?$/.test(name)) wrapPg(loaded);
      return loaded;
    }
  );
}

/** Gives later processes real randomness, because every restart counts them from 1 again. */
function endStarts() {
  const marker = process.env.QUORATE_STARTS_MARKER;
  if (!marker) return;
  rmSync(marker, { force: true });
  delete process.env.QUORATE_STARTS_MARKER;
}

/**
 * Wraps a server's `emit`, so that the handlers of a request know its name.
 *
 * @param {Method} emit
 * @returns {Method}
 */
function wrapEmit(emit) {
  return function (event, ...args) {
    const [request, response] = args;
    const isRequest = /^(request|checkContinue|checkExpectation)$/.test(event);
    const name = isRequest ? String(request.headers["quorate-request"] ?? "") : "";
    if (!/^[0-9a-f]{32}$/.test(name)) return emit.call(this, event, ...args);
    endStarts();
    // Without this, a body's events would run in the context of the HTTP parser.
    for (const stream of [request, response]) {
      const original = stream.emit;
      stream.emit = (/** @type {any[]} */ ...values) =>
        current.run(name, () => original.apply(stream, values));
    }
    return current.run(name, () => emit.call(this, event, ...args));
  };
}

/**
 * Binds callbacks to the current request. Otherwise a connection would call them in the context of
 * the request that opened or released it.
 *
 * @param {any[]} args
 */
function bindCallbacks(args) {
  return args.map((it) => (typeof it === "function" ? AsyncResource.bind(it) : it));
}

/**
 * Wraps the queries of postgres.js, which sends those of several requests over one connection.
 *
 * @param {any} prototype
 */
function markQueries(prototype) {
  const { handle, reject } = prototype;
  if (prototype[BOUND] || !handle || !prototype.cursor || !prototype.describe) return;
  prototype[BOUND] = true;
  prototype.handle = /** @type {Method} */ (
    function (...args) {
      if (!this.executed) [this, ...(this.parts ?? [])].forEach(markQuery);
      return handle.apply(this, args);
    }
  );
  if (reject) prototype.reject = wrapReject(reject);
}

/**
 * Wraps a query's `reject`, so that an error refers to the text without the comment.
 *
 * @param {Method} reject
 * @returns {Method}
 */
function wrapReject(reject) {
  return function (error) {
    const comment = this[COMMENT];
    if (comment && error?.query?.startsWith?.(comment) && !unmarked.has(error)) {
      unmarked.add(error);
      if (error.position > comment.length) error.position = String(error.position - comment.length);
      // Before version 4, the property is read-only, and an assignment would throw.
      Reflect.set(error, "query", error.query.slice(comment.length));
    }
    return reject.call(this, error);
  };
}

/**
 * Puts the request's name before a query of postgres.js, or before one part of a batch.
 *
 * @param {any} query
 */
function markQuery(query) {
  const name = current.getStore() ?? "";
  // The gate could miss a comment after the text, such as after a string with a backslash.
  query[COMMENT] = `/*quorate.session='${name}'*/`;
  // Before version 4, each query has its own `reject`.
  if (Object.hasOwn(query, "reject")) query.reject = wrapReject(query.reject);
  /** @param {any} strings */
  const marked = (strings) =>
    strings.length === 0
      ? strings
      : Object.assign([query[COMMENT] + strings[0], ...strings.slice(1)], { raw: strings.raw });
  // A query from a file gets its text later.
  let strings = marked(query.strings);
  Object.defineProperty(query, "strings", {
    get: () => strings,
    set(later) {
      strings = marked(later);
    },
  });
  // The driver caches a query's text once the program has read `text`.
  if (query.built) query.built = null;
  // No other request has this text, so a prepared statement would never be used again.
  if (name) query.options = { ...query.options, prepare: false };
}

/**
 * Wraps node-postgres.
 *
 * @param {any} pg
 */
function wrapPg(pg) {
  const client = pg?.Client?.prototype;
  if (!client?.query || client[BOUND] !== undefined) return;
  client[BOUND] = "";
  const { query } = client;
  client.query = /** @type {Method} */ (
    function (config, ...rest) {
      const name = current.getStore() ?? "";
      if (this[BOUND] !== name) {
        this[BOUND] = name;
        // A comment before the text would shift the positions in errors.
        query.call(this, `SET quorate.session TO '${name}'`, () => {});
      }
      return query.call(this, config, ...bindCallbacks(rest));
    }
  );
  const pool = pg.Pool?.prototype;
  for (const method of ["connect", "query"]) {
    const real = pool?.[method];
    if (!real) continue;
    pool[method] = /** @type {Method} */ (
      function (...args) {
        return real.apply(this, bindCallbacks(args));
      }
    );
  }
}

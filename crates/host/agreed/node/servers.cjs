/** Where servers begin to handle a request: all frameworks stand on Node's own server. */
"use strict";

const http = require("node:http");
const https = require("node:https");
const { opened, within } = require("./context.cjs");
const { ofFields } = require("./stream.cjs");

/** @typedef {(this: any, ...args: any[]) => any} Emit */

/** Wraps what tells a program of a request. */
function install() {
  for (const { prototype } of [http.Server, https.Server]) {
    prototype.emit = handling(prototype.emit);
  }
}

/**
 * @param {Emit} emit
 * @returns {Emit}
 */
function handling(emit) {
  return function (event, ...args) {
    const [request, response] = args;
    const isRequest = /^(request|checkContinue|checkExpectation)$/.test(event);
    const stream = isRequest ? ofFields(request.headers) : null;
    if (!stream) return emit.call(this, event, ...args);

    response.once("close", opened(stream));
    // Contents arrive in the context of the parser. Whoever listens is brought back into that of
    // the request.
    for (const side of [request, response]) {
      const plain = side.emit;
      side.emit = (/** @type {any[]} */ ...told) => within(stream, () => plain.apply(side, told));
    }
    readWhole(request);
    return within(stream, () => emit.call(this, event, ...args));
  };
}

/**
 * Has `for await (const chunk of request)` go round once. In how many pieces contents arrive is
 * chance, and each round starts promises.
 *
 * @param {any} request
 */
function readWhole(request) {
  const pieces = request[Symbol.asyncIterator];
  request[Symbol.asyncIterator] = async function* () {
    const chunks = [];
    for await (const chunk of pieces.call(request)) chunks.push(chunk);
    if (typeof chunks[0] === "string") yield chunks.join("");
    else if (chunks.length) yield Buffer.concat(chunks);
  };
}

module.exports = { install };

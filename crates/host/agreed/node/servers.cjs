/** Hooks into the start of each request. All frameworks build on Node's own server. */
"use strict";

const http = require("node:http");
const https = require("node:https");
const { opened, within } = require("./context.cjs");
const { ofFields } = require("./stream.cjs");

/** @typedef {(this: any, ...args: any[]) => any} Emit */

/** Wraps the method that passes a request to the program. */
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
    // The body arrives in the parser's context. These wrappers run its listeners in the request's
    // context instead.
    for (const side of [request, response]) {
      const plain = side.emit;
      side.emit = (/** @type {any[]} */ ...told) => within(stream, () => plain.apply(side, told));
    }
    readWhole(request);
    return within(stream, () => emit.call(this, event, ...args));
  };
}

/**
 * Makes `for await (const chunk of request)` iterate once. The number of chunks is unpredictable,
 * and each iteration creates promises.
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

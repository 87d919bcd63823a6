// Turns a verified exchange into a `Response` that has nothing unproven in it.

import { READ_PROOF } from "./read.mjs";
import { steps } from "./verify.mjs";

/** @import { Exchange, FetchVerdict, VerifiedResponse } from "../types/index.mjs" */
/**
 * @typedef {object} Source
 * @property {Exchange} exchange
 * @property {string} method The caller's method. A forced request's response is fetched by GET.
 * @property {string} url
 * @property {boolean} redirected
 * @property {(signal?: AbortSignal) => Promise<Exchange>} settle
 */

const ENTRY_HEADERS = [
  "quorate-index", "quorate-epoch", "quorate-time", "quorate-state", "quorate-salt",
];

/** @type {WeakMap<Response, FetchVerdict>} */
const verdicts = new WeakMap();

/**
 * Returns the verdict of a response from `createFetch`.
 *
 * @param {Response} response
 */
export function verdictOf(response) {
  const verdict = verdicts.get(response);
  if (verdict === undefined) throw new TypeError("this response does not come from createFetch");
  return verdict;
}

/**
 * Builds the response. It has no status text, because no proof covers that.
 *
 * @param {Source} source
 */
export function toResponse(source) {
  const { verdict, response } = source.exchange;
  const { status, fields, body } = response;
  const evidence = "state" in verdict
    ? [...ENTRY_HEADERS, "read" in verdict ? READ_PROOF : "quorate-proof"]
    : [verdict.verified ? "quorate-final" : "quorate-soft"];
  const covered = [...steps.RESPONSE_HEADERS, ...steps.coverageOf(response).response];
  const kept = new Set([...covered, "content-digest", ...evidence]);
  const headers = new Headers(fields.filter(([name]) => kept.has(name)));
  headers.set("quorate-verdict", verdict.verified ? "verified" : "soft");
  const hasBody = source.method !== "HEAD" && ![204, 205, 304].includes(status);
  if (hasBody) headers.set("content-length", String(body.length));
  const bytes = hasBody ? /** @type {BodyInit} */ (body) : null;
  return decorate(new Response(bytes, { status, headers }), source);
}

/**
 * Adds the verdict, and the properties that the constructor cannot set. Libraries clone responses,
 * so a clone gets them too.
 *
 * @param {Response} response
 * @param {Source} source
 * @returns {VerifiedResponse}
 */
function decorate(response, source) {
  const { exchange: { verdict, servers, failures }, url, redirected, settle } = source;
  verdicts.set(response, verdict);
  const properties = {
    url, redirected, verdict, gateway: servers[0], failures,
    final: async (/** @type {{ signal?: AbortSignal }} */ { signal } = {}) =>
      (await settle(signal)).verdict,
    clone: () => decorate(Response.prototype.clone.call(response), source),
  };
  for (const [name, value] of Object.entries(properties)) {
    Object.defineProperty(response, name, { value, configurable: true, writable: true });
  }
  return /** @type {VerifiedResponse} */ (response);
}

// Decides what one server's response is: a refusal, a verified response, or neither.

import { hasReceipt, verifyReceipt } from "./receipt.mjs";
import { isBrowser, withBrowserHeaders } from "./request.mjs";
import { NoResponse, Refused, ask, headerOf, resource } from "./transport.mjs";
import { NotVerified, steps, verify } from "./verify.mjs";

/** @import { FetchVerdict, Fields, ReceivedResponse, SentRequest } from "../types/index.mjs" */
/** @import { Attempt, Sending } from "../types/internal.mjs" */

export const FRONT_END = "front-end";
export const NOT_FINAL = "layer2-not-final";
const WAITS_FOR_FINAL = /(^|,)\s*(proof|wait)\s*=\s*"?final"?\s*($|[,;])/i;
const PROOF_BYTES_MAX = 1 << 20;
const BOUND = "bound-request-fields";

/**
 * Makes one attempt. Returns the verdict, with the request and the response that it covers.
 *
 * @param {Sending} sending
 * @param {Attempt} attempt
 */
export async function accept(sending, attempt) {
  const received = await ask(sending, attempt);
  throwIfRefused(received);
  const response = await withLinkedProof(sending, attempt, received);
  const covered = steps.coverageOf(response).request;
  const sent = withBrowserHeaders(attempt.request, attempt.server, covered);
  const verifyAs = async (/** @type {SentRequest} */ request) =>
    ({ request, response, verdict: await verifyExchange(sending, request, response) });
  // A retry gets the first response, which covers the key in the form of the first attempt.
  const checked = await verifyAs(sent).catch((error) =>
    verifyAs(withOtherKeyForm(sent)).catch(() => Promise.reject(withBrowserHint(error))));
  if (!checked.verdict.verified && WAITS_FOR_FINAL.test(headerOf(sent, "prefer"))) {
    const message = "the response has only a soft receipt, but the request asked for a final one";
    throw new NotVerified(NOT_FINAL, message);
  }
  return checked;
}

/**
 * Verifies a proof or a receipt. Only this function chooses the policy for a response.
 *
 * @param {Sending} sending
 * @param {SentRequest} request
 * @param {ReceivedResponse} response
 * @returns {Promise<FetchVerdict>}
 */
export async function verifyExchange({ policy, acceptsReceipts }, request, response) {
  const verifier = acceptsReceipts && hasReceipt(response) ? verifyReceipt : verify;
  const verdict = await verifier({ policy, request, response });
  const isBound = steps.coverageOf(response).response.includes(BOUND);
  const bound = isBound ? headerOf(response, BOUND).split(", ") : [];
  const checked = steps.boundHeaders(request, response).map(([name]) => name);
  const names = bound.map((member) => member.split("=")[0]);
  return { ...verdict, unchecked: names.filter((name) => !checked.includes(name)) };
}

/**
 * Throws `Refused` for an error that names no log entry. A gateway gains nothing by disguising a
 * result as a refusal, because refusals are never trusted.
 *
 * @param {ReceivedResponse} response
 */
export function throwIfRefused(response) {
  const { status, fields, body } = response;
  if (status < 400 || headerOf(response, "quorate-index") !== "" || hasReceipt(response)) return;
  const { proven, code, detail } = problemOf(body);
  const retryAfter = Number(/^\d{1,9}$/.exec(headerOf(response, "retry-after")) ?? 0);
  if (typeof proven === "boolean" && typeof code === "string") {
    const message = typeof detail === "string" ? detail : "";
    if (!proven) throw new Refused(status, code, message, retryAfter);
  } else if (!fields.some(([name]) => name.startsWith("quorate-"))) {
    const message = "a proxy in front of the gateway sent this error; the gateway may be down";
    throw new Refused(status, FRONT_END, message, retryAfter);
  }
}

/**
 * Returns the members of a problem document, or none if the body is something else.
 *
 * @param {Uint8Array} body
 * @returns {Record<string, unknown>}
 */
export function problemOf(body) {
  try {
    return JSON.parse(steps.utf8(body) ?? "") ?? {};
  } catch {
    return {};
  }
}

/**
 * Fetches the proof that a response links to. It uses a fixed path instead of the link's target, so
 * that a gateway cannot send the client elsewhere.
 *
 * @param {Sending} sending
 * @param {Attempt} attempt
 * @param {ReceivedResponse} response
 */
async function withLinkedProof(sending, attempt, response) {
  const index = steps.number(headerOf(response, "quorate-index"));
  const isLinked = headerOf(response, "link").includes("describedby");
  if (index === undefined || !isLinked || headerOf(response, "quorate-proof")) return response;
  const unavailable = (/** @type {string} */ reason) =>
    steps.fail("proof-unavailable", `the response's linked proof cannot be fetched: ${reason}`);
  const request = resource(`proof/${index}`);
  const proof = await ask({ ...sending, bytesMax: PROOF_BYTES_MAX }, { ...attempt, request }).catch(
    (error) => (error instanceof NoResponse ? unavailable(error.message) : Promise.reject(error)));
  if (proof.status !== 200) unavailable(`status ${proof.status}`);
  return withHeader(response, "quorate-proof", proof.body);
}

/** @type {(response: ReceivedResponse, name: string, bytes: Uint8Array) => ReceivedResponse} */
export const withHeader = (response, name, bytes) =>
  ({ ...response, fields: [...response.fields, [name, `:${steps.base64(bytes)}:`]] });

/**
 * Adds or removes the quotes of the request's idempotency key.
 *
 * @param {SentRequest} request
 */
function withOtherKeyForm(request) {
  const other = (/** @type {string} */ key) =>
    key.replace(/^("?)([!#-[\]-~]+)\1$/, (_, quote, text) => (quote ? text : `"${text}"`));
  /** @type {Fields} */
  const fields = request.fields.map(([name, value]) =>
    [name, name === "idempotency-key" ? other(value) : value]);
  return { ...request, fields };
}

/**
 * A page cannot tell a forged response from one whose covered `Set-Cookie` the browser has hidden.
 *
 * @param {unknown} error
 */
function withBrowserHint(error) {
  const mismatches = ["not-in-log", "receipt-other", "receipt-signature"];
  if (error instanceof NotVerified && mismatches.includes(error.code) && isBrowser()) {
    error.message += " (or it has Set-Cookie, which browsers hide)";
  }
  return error;
}

// Decides what one server's response is: a refusal, a verified response, or neither.

import { INCIDENTAL_HINT, checkAsSent, withoutIncidental } from "./as-sent.mjs";
import { SIGNER_CODES, fetchPolicies } from "./epochs.mjs";
import { hasReadProof, verifyRead } from "./read.mjs";
import { hasLayer2, hasReceipt, saltOfReceipt, verifyLiveReceipt } from "./receipt.mjs";
import { isBrowser, withBrowserHeaders } from "./request.mjs";
import { NoResponse, Refused, ask, deadlineOf, headerOf, resource } from "./transport.mjs";
import { NotVerified, steps, verify } from "./verify.mjs";

/** @import { FetchVerdict, Fields, ReceivedResponse, SentRequest } from "../types/index.mjs" */
/** @import { Attempt, Parsed, Sending } from "../types/internal.mjs" */
/** @typedef {Sending & { since: number | bigint }} Checking See `verifyLiveReceipt`. */

export const FRONT_END = "front-end";
export const NOT_FINAL = "layer2-not-final";
export const KEY_REUSED = "idempotency-key-reused";
const WAITS_FOR_FINAL = /(^|,)\s*(proof|wait)\s*=\s*"?final"?\s*($|[,;])/i;
const PROOF_BYTES_MAX = 1 << 20;

/** A gateway can earn these proven refusals with a copy of a request that was executed. */
const INCONCLUSIVE = new Map([
  [401, ["signature-wrong", "signature-outside-window"]],
  [409, ["answered-before"]],
  [422, [KEY_REUSED]],
  [503, ["replay-table-full", "layer2-behind", "forced-queue-full"]],
]);

/** Only layer 2 proves its refusal of a malformed request. */
const MALFORMED = new Map([
  [400, [
    "request-method", "request-path", "request-query", "field-uncovered", "field-repeated",
    "field-value", "key-form", "key-too-long", "key-too-short",
  ]],
  [414, ["target-too-long"]],
  [431, ["fields-too-long"]],
]);

/** A refusal that has a proof or a receipt, but may answer a copy of the request. */
export class Inconclusive extends Refused {
  /**
   * @param {string} code
   * @param {ReceivedResponse} response
   * @param {FetchVerdict} verdict
   */
  constructor(code, response, { verified, time }) {
    const message = `the refusal \`${code}\` may answer a copy of the request, so the outcome is ` +
      "unknown; repeat a write only with the same idempotency key";
    super(response.status, code, message, retryAfterOf(response));
    /** The time of the refusal, if a quorum signed it. */
    this.agreedS = verified ? Math.floor(Number(time) / 1000) : undefined;
    this.isTemporary = ["replay-table-full", "layer2-behind"].includes(code);
  }
}

/**
 * Makes one attempt. Returns the verdict, with the request and the response that it covers.
 *
 * @param {Sending} sending
 * @param {Attempt} attempt
 * @param {boolean} isKeyGenerated
 */
export async function accept(sending, attempt, isKeyGenerated) {
  const [start, pinned] = [performance.now(), sending.known.chain];
  const received = await ask(sending, attempt);
  throwIfRefused(received);
  const deadline = deadlineOf(sending, attempt, start, received.body.length);
  const response = await withLinkedProof(sending, { ...attempt, deadline }, received);
  const covered = steps.coverageOf(response).request;
  const sent = withBrowserHeaders(attempt.request, attempt.server, covered);
  // The whole request selects the part, because the response decides which headers are essential.
  const chain = await steps.chainFor(pinned, attempt.request);
  const check = async (/** @type {Parsed} */ policy) => {
    await steps.ownerOf(policy, attempt.request);
    const toOwner = { ...sending, policy, since: chain.epoch ?? 0 };
    return { toOwner, ...(await verifyEssential(toOwner, sent, response)) };
  };
  const isReceipt = sending.acceptsReceipts && hasReceipt(response);
  const fetchChain = () => fetchPolicies(sending, { ...attempt, deadline }, chain.group);
  const follow = () => (isReceipt
    ? sending.known.verifyReceipt(chain, attempt.request, response, check, fetchChain)
    : sending.known.verifyLive(chain, attempt.request, response, check, fetchChain));
  const { toOwner, request, verdict } = await (chain.epoch === undefined ? check(chain) : follow());
  const code = "read" in verdict ? undefined : inconclusiveCode(toOwner, request, response);
  if (code !== undefined && (code !== KEY_REUSED || isKeyGenerated)) {
    throw new Inconclusive(code, response, verdict);
  }
  const tolerance = { ...sending.tolerance, ...(isKeyGenerated && { acceptFirstAnswer: false }) };
  // A final receipt that did not count must neither supply the salt nor reach the caller.
  const kept = verdict.verified ? response : withoutFinal(response);
  const salt = isReceipt ? saltOfReceipt(kept) : steps.entryFacts(response.fields).salt;
  await checkAsSent(toOwner.policy, request, response, salt, tolerance);
  if (!verdict.verified && WAITS_FOR_FINAL.test(headerOf(sent, "prefer"))) {
    const message = "the response has only a soft receipt, but the request asked for a final one";
    throw new NotVerified(NOT_FINAL, message);
  }
  const arrived = await withoutIncidental(request, response, tolerance, salt);
  const unchecked = steps.uncheckedHeaders(arrived, response);
  return { request: arrived, response: kept, verdict: { ...verdict, unchecked } };
}

/**
 * Verifies all but the incidental headers. Also returns the request with its key as it is covered.
 *
 * @param {Checking} sending
 * @param {SentRequest} sent
 * @param {ReceivedResponse} response
 */
async function verifyEssential(sending, sent, response) {
  const verifyAs = async (/** @type {SentRequest} */ request, /** @type {Fields} */ fields) => {
    const essential = await withoutIncidental(request, response, sending.tolerance);
    return { request, verdict: await verifyExchange(sending, essential, { ...response, fields }) };
  };
  const closer = ["field-unbound", ...SIGNER_CODES];
  // A retry gets the first response, which covers the key in the form of the first attempt.
  const verifyWith = (/** @type {Fields} */ fields) => verifyAs(sent, fields).catch((error) =>
    verifyAs(withOtherKeyForm(sent), fields).catch((other) =>
      Promise.reject(withHint(closer.includes(other.code) ? other : error))));
  return await verifyWith(response.fields).catch(async (error) => {
    // The response is refused either way. This only finds the cause.
    const untyped = response.fields.filter(([name]) => name !== "content-type");
    await verifyWith(untyped).catch(() => Promise.reject(error));
    const message = "the replicas agreed on this response without its Content-Type: a front end " +
      "such as Caddy has guessed one, so let the service set it";
    throw new NotVerified("not-in-log", message);
  });
}

/**
 * Returns the code of a verified refusal that may answer a copy of the request.
 *
 * @param {Sending} sending
 * @param {SentRequest} request
 * @param {ReceivedResponse} response
 */
function inconclusiveCode({ policy }, { method }, response) {
  const { status, body } = response;
  const codes = (MALFORMED.has(status) && hasLayer2(policy) ? MALFORMED : INCONCLUSIVE).get(status);
  if (codes === undefined) return undefined;
  const { code } = problemOf(body);
  if (method !== "HEAD") return codes.find((known) => known === code);
  // Without a body, only the headers can show that the refusal is the service's own.
  const isProblem = headerOf(response, "content-type") === "application/problem+json";
  const challenge = steps.coveredValue(response, "www-authenticate") ?? "Signature";
  // Our 409 has `First-Answer`.
  if (!isProblem || challenge !== "Signature" || status === 409) return undefined;
  return status === 422 ? KEY_REUSED : "answer-unexpected";
}

/**
 * Verifies a proof or a receipt. A read proof fails unless the request asks for its kind.
 *
 * @param {Checking} sending
 * @param {SentRequest} request
 * @param {ReceivedResponse} response
 * @returns {Promise<FetchVerdict>}
 */
async function verifyExchange({ policy, acceptsReceipts, since }, request, response) {
  const verifyProof = hasReadProof(response) ? verifyRead : verify;
  const inputs = { policy, request, response };
  const isReceipt = acceptsReceipts && hasReceipt(response);
  const verdict = await (isReceipt ? verifyLiveReceipt(since, inputs) : verifyProof(inputs));
  return { ...verdict, unchecked: steps.uncheckedHeaders(request, response) };
}

/** @param {ReceivedResponse} response */
function retryAfterOf(response) {
  const after = headerOf(response, "retry-after");
  if (/^\d{1,9}$/.test(after)) return Number(after);
  const ms = after.endsWith(" GMT") ? Date.parse(after) - Date.now() : 0;
  return ms > 0 ? Math.ceil(ms / 1000) : 0;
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
  const retryAfter = retryAfterOf(response);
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
  const isLinked = headerOf(response, "link").includes("describedby") && !hasReadProof(response);
  if (index === undefined || !isLinked || headerOf(response, "quorate-proof")) return response;
  const unavailable = (/** @type {string} */ reason) =>
    steps.fail("proof-unavailable", `the response's linked proof cannot be fetched: ${reason}`);
  const request = resource(`proof/${index}`);
  const proof = await ask({ ...sending, bytesMax: PROOF_BYTES_MAX }, { ...attempt, request }).catch(
    (error) => (error instanceof NoResponse ? unavailable(error.message) : Promise.reject(error)));
  if (proof.status !== 200) unavailable(`status ${proof.status}`);
  if (await isOfOtherGroup(sending, attempt.request, proof.body)) {
    unavailable("another group's gateway answered");
  }
  return withHeader(response, "quorate-proof", proof.body);
}

/**
 * A link names no group, so a load balancer may take it to an honest gateway of another one.
 *
 * @param {Sending} sending
 * @param {SentRequest} request
 * @param {Uint8Array} proof
 */
async function isOfOtherGroup({ policy }, request, proof) {
  const owner = await steps.findOwner(await steps.toPolicy(policy), request);
  if (owner?.group === undefined) return false;
  const origin = /\n\n(.*)/.exec(steps.utf8(proof) ?? "")?.[1] ?? "";
  const chainOf = (/** @type {string} */ it) => it.split("/").slice(0, -2).join("/");
  // The owner may have split, or its parent may have been replaced.
  return !steps.overlaps(origin, owner.origin) && chainOf(origin) === chainOf(owner.origin);
}

/** @type {(response: ReceivedResponse, name: string, bytes: Uint8Array) => ReceivedResponse} */
export const withHeader = (response, name, bytes) =>
  ({ ...response, fields: [...response.fields, [name, `:${steps.base64(bytes)}:`]] });

/** @type {(response: ReceivedResponse) => ReceivedResponse} */
const withoutFinal = (response) =>
  ({ ...response, fields: response.fields.filter(([name]) => name !== "quorate-final") });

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
 * Adds the harmless explanation of a failure, if it has one.
 *
 * @param {unknown} error
 */
function withHint(error) {
  if (!(error instanceof NotVerified)) return error;
  if (error.code === "field-unbound" && !error.message.includes(`\`${steps.SIGNER}\``)) {
    error.message += INCIDENTAL_HINT;
  }
  if (["not-in-log", "receipt-other", "receipt-signature"].includes(error.code) && isBrowser()) {
    error.message += " (or it has Set-Cookie, which browsers hide)";
  }
  return error;
}

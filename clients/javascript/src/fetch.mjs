// Sends requests to gateways or sequencers, and returns verified exchanges. It works in browsers
// and in Node.
//
//   const { verdict, response } = await fetchVerified(url, { policy }); // always a quorum's proof
//
//   let exchange = await send(url, { policy, also: [standby] }); // may be only a promise
//   if (!exchange.verdict.verified) exchange = await fetchFinal(exchange, { policy });

import { NOT_FINAL, throwIfRefused, verifyExchange, withHeader } from "./accept.mjs";
import { toTolerance } from "./as-sent.mjs";
import { PAUSE_MS, failOver, isFault, mostRelevant, withKeyOf } from "./failover.mjs";
import { loadPolicy, loadSigner } from "./files.mjs";
import { Outgoing } from "./outgoing.mjs";
import { hasLayer2 } from "./receipt.mjs";
import { isBrowser, prepare, sign, toCall, toUrl } from "./request.mjs";
import { Refused, ask, resource, sleep } from "./transport.mjs";
import { NotVerified, steps } from "./verify.mjs";

/** @import { Exchange, Failure, SendOptions, WaitOptions } from "../types/index.mjs" */
/** @import { Call, Sending, Signer } from "../types/internal.mjs" */

export { Refused };

export const BYTES_MAX = 33 << 20;
const MAX_TIME_S = 25;
const ATTEMPT_TIME_S = 15;
const RECEIPT_BYTES_MAX = 1 << 20;
const STILL_FORCED = '{"state":"forced"}\n';

/**
 * Sends a request as `quorate curl` does. `verdict.verified` is false for a sequencer's promise,
 * which `wait: "final"` rules out. All attempts of a write use one `Idempotency-Key`.
 *
 * @param {string | URL} url
 * @param {SendOptions} options
 * @returns {Promise<Exchange>}
 */
export async function send(url, options) {
  const call = toCall(url, options);
  const servers = [call.url, ...(options.also ?? [])].map((server) => toUrl(server).origin);
  const signer = options.key === undefined ? undefined : await loadSigner(options.key);
  return await sendCall(call, servers, signer, options);
}

/**
 * Like `send`, but never accepts a promise: `verdict.verified` is always true. At a single gateway
 * of a chain without layer 2, it has no timeout unless one is given.
 *
 * @param {string | URL} url
 * @param {SendOptions} options
 */
export async function fetchVerified(url, options) {
  const policy = await loadPolicy(options.policy);
  if (hasLayer2(policy) || options.also?.length) {
    return await send(url, { ...options, policy, wait: "final" });
  }
  const { maxTime = Infinity, attemptTime = Infinity } = options;
  return await send(url, { ...options, policy, maxTime, attemptTime });
}

/**
 * Sends a request to these servers, in order.
 *
 * @param {Call} call
 * @param {string[]} servers
 * @param {Signer | undefined} signer
 * @param {SendOptions} options
 */
export async function sendCall(call, servers, signer, options) {
  checkOptions(options);
  const sending = await startSending(options, call.body.length);
  const request = prepare(call, options.wait === "final" && hasLayer2(sending.policy));
  const outgoing = new Outgoing(request, call.isKeyGenerated,
    signer && ((unsigned, timeMs) => sign(unsigned, signer, sending, timeMs)));
  const exchange = await failOver(sending, servers, outgoing, request);
  const time = Number(exchange.verdict.time);
  if (options.maxAge !== undefined && Date.now() - time > options.maxAge * 1000) {
    const agreed = new Date(time).toISOString();
    const error = new NotVerified("too-old", `the response is too old: it is from ${agreed}`);
    throw withKeyOf(request, error);
  }
  return exchange;
}

/**
 * Waits for the final receipt of a promise, and checks it against the same exchange. If the promise
 * became void and the request got another response, the code is `receipt-other` or `field-unbound`.
 *
 * @param {Exchange} exchange
 * @param {WaitOptions} options
 * @returns {Promise<Exchange>}
 */
export async function fetchFinal(exchange, options) {
  const { verdict, request } = exchange;
  if (verdict.verified) return exchange;
  const sending = { ...(await startSending(options)), bytesMax: RECEIPT_BYTES_MAX };
  const [poll, usable] = [resource(`receipt/${verdict.receipt}`), new Set(exchange.servers)];
  /** @type {Failure[]} */
  const rejected = [];
  for (;;) {
    /** @type {Failure[]} */
    const failures = [];
    let isPending = false;
    for (const server of usable) {
      try {
        const page = await ask(sending, { server, request: poll, rivals: usable.size - 1 });
        throwIfRefused(page);
        isPending ||= page.status === 202;
        if (page.status === 202) continue;
        if (page.status !== 200) throw new Refused(page.status, "answer-unexpected", "no receipt");
        const response = withHeader(exchange.response, "quorate-final", page.body);
        return { ...exchange, response, verdict: await verifyExchange(sending, request, response) };
      } catch (error) {
        sending.signal?.throwIfAborted();
        if (!isFault(error)) throw error;
        // One Byzantine sequencer must not hide the other's valid receipt.
        if (error instanceof NotVerified) usable.delete(server);
        (error instanceof NotVerified ? rejected : failures).push({ gateway: server, error });
      }
    }
    if (performance.now() + PAUSE_MS >= sending.deadline) {
      const error = new Refused(504, NOT_FINAL, "the final receipt is not ready");
      throw mostRelevant([...rejected, { gateway: exchange.servers[0], error }], request);
    }
    if (!isPending) throw mostRelevant([...failures, ...rejected], request);
    await sleep(PAUSE_MS, sending.signal);
  }
}

/**
 * Waits for the proven response to a forced request. Any other exchange is returned as is.
 *
 * @param {Exchange} exchange
 * @param {WaitOptions} options
 * @returns {Promise<Exchange>}
 */
export async function fetchForced(exchange, options) {
  const { forced, servers, request } = exchange;
  if (forced === undefined) return exchange;
  const sending = { ...(await startSending(options)), acceptsReceipts: false };
  const call = toCall(new URL(forced, servers[0]), {});
  for (;;) {
    // Each poll needs a new key, because a retry would get the first poll's response.
    const poll = new Outgoing(prepare(call, false), call.isKeyGenerated);
    const answer = await failOver(sending, servers, poll, request);
    const { status, body } = answer.response;
    if (status !== 202 || steps.utf8(body) !== STILL_FORCED) return answer;
    if (performance.now() + PAUSE_MS >= sending.deadline) {
      const detail = `the forced request still waits; fetch ${forced} later`;
      const error = new Refused(504, NOT_FINAL, detail);
      throw mostRelevant([{ gateway: servers[0], error }], request);
    }
    await sleep(PAUSE_MS, sending.signal);
  }
}

/**
 * A limit that is not a number would compare as false everywhere, and so limit nothing.
 *
 * @param {Pick<SendOptions, "wait" | "maxAge" | "maxTime" | "attemptTime" | "maxBytes">} options
 */
export function checkOptions({ wait = "soft", maxAge, maxTime, attemptTime, maxBytes }) {
  if (!["soft", "final"].includes(wait)) {
    throw new TypeError(`wait must be soft or final, not ${wait}`);
  }
  for (const [name, value = 0] of Object.entries({ maxAge, maxTime, attemptTime, maxBytes })) {
    if (typeof value !== "number" || Number.isNaN(value)) {
      throw new TypeError(`${name} must be a number`);
    }
  }
}

/**
 * Applies the defaults, and starts the clock.
 *
 * @param {WaitOptions} options
 * @returns {Promise<Sending>}
 */
async function startSending(options, requestBytes = 0) {
  checkOptions(options);
  const { maxTime = MAX_TIME_S + 4 * (requestBytes >> 20), attemptTime = ATTEMPT_TIME_S } = options;
  const policy = await loadPolicy(options.policy);
  return {
    policy,
    fetch: options.fetch ?? fetch,
    signal: options.signal,
    deadline: performance.now() + maxTime * 1000,
    attemptMs: attemptTime * 1000,
    bytesMax: options.maxBytes ?? BYTES_MAX,
    acceptsReceipts: hasLayer2(policy),
    tolerance: toTolerance(options, isBrowser() ? globalThis.origin : undefined),
  };
}

// Sends requests to gateways or sequencers, and returns verified exchanges. It works in browsers
// and in Node.
//
//   const { verdict, response } = await fetchVerified(url, { policy }); // always a quorum's proof
//
//   let exchange = await send(url, { policy, also: [standby] }); // may be only a promise
//   if (!exchange.verdict.verified) exchange = await fetchFinal(exchange, { policy });

import { Failover } from "./failover.mjs";
import { loadPolicy, loadSigner } from "./files.mjs";
import { BYTES_MAX, checkOptions, startSending } from "./options.mjs";
import { reporting } from "./outcome.mjs";
import { Outgoing } from "./outgoing.mjs";
import { afterRedirect, freshnessOf, withFloor, withRead } from "./read.mjs";
import { hasLayer2 } from "./receipt.mjs";
import { prefersInline, prepare, sign, toCall, toUrl } from "./request.mjs";
import { pollFinal, pollForced } from "./settle.mjs";
import { Refused, Unsendable } from "./transport.mjs";
import { NotVerified } from "./verify.mjs";

/** @import { Exchange, SendOptions, WaitOptions } from "../types/index.mjs" */
/** @import { Call, Settings, Signer } from "../types/internal.mjs" */

export { BYTES_MAX, Refused, checkOptions };

/**
 * Sends a request as `quorate curl` does. `verdict.verified` is false for a sequencer's promise,
 * which `wait: "final"` rules out. All attempts of a write use one `Idempotency-Key`.
 *
 * @param {string | URL} url
 * @param {SendOptions} options
 * @returns {Promise<Exchange>}
 */
export async function send(url, options) {
  return await reporting(async (outcome) => {
    if ("headers" in options || "integrity" in options) {
      const message = "`headers` and `integrity` need createFetch; this function takes `fields`";
      throw new Unsendable("request-unwritable", message);
    }
    const call = toCall(url, options);
    outcome.record(call);
    const servers = [call.url, ...(options.also ?? [])].map((server) => toUrl(server).origin);
    const signer = options.key === undefined ? undefined : await loadSigner(options.key);
    return await sendCall(call, servers, signer, { ...options, outcome });
  });
}

/**
 * Like `send`, but never accepts a promise: `verdict.verified` is always true. At a single gateway
 * of a chain without layer 2, it has no timeout unless one is given.
 *
 * @param {string | URL} url
 * @param {SendOptions} options
 */
export async function fetchVerified(url, options) {
  const policy = await reporting(() => loadPolicy(options.policy));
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
 * @param {Settings} options
 */
export async function sendCall(call, servers, signer, options) {
  const sending = await startSending(options, call.body.length);
  const waitsForFinal = options.wait === "final" && hasLayer2(sending.policy);
  const prepared = prepare(call, waitsForFinal, await prefersInline(sending.policy));
  let freshness = freshnessOf(prepared, options.read);
  if (call.first) freshness = await afterRedirect(sending.policy, call.first, call, freshness);
  // Old signatures could fit the caller's key.
  const mayAsk = call.isKeyGenerated && !signer;
  const request = await withRead(sending.policy, prepared, freshness, mayAsk);
  const outgoing = new Outgoing(request, call.isKeyGenerated,
    signer && ((unsigned, timeMs) => sign(unsigned, signer, sending, timeMs)));
  sending.outcome.record(request);
  const exchange = withFloor(await new Failover(sending, servers, outgoing).run(), freshness.floor);
  const time = Number(exchange.verdict.time);
  if (options.maxAge !== undefined && Date.now() - time > options.maxAge * 1000) {
    const agreed = new Date(time).toISOString();
    throw new NotVerified("too-old", `the response is too old: it is from ${agreed}`);
  }
  return { ...exchange, policy: sending.known.chain };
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
  return await waitWith(pollFinal, exchange, options);
}

/**
 * Waits for the proven response to a forced request. Any other exchange is returned as is.
 *
 * @param {Exchange} exchange
 * @param {WaitOptions} options
 * @returns {Promise<Exchange>}
 */
export async function fetchForced(exchange, options) {
  return await waitWith(pollForced, exchange, options);
}

/** @type {(poll: typeof pollFinal, sent: Exchange, options: WaitOptions) => Promise<Exchange>} */
const waitWith = (poll, sent, options) => reporting((outcome) => {
  outcome.record(sent.request);
  outcome.deliveries = 1;
  return poll(sent, { ...options, outcome });
});

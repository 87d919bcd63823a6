// Gives the client the signature and the behaviour of `fetch`.

import { toTolerance } from "./as-sent.mjs";
import { KnownPolicies } from "./epochs.mjs";
import { sendCall } from "./fetch.mjs";
import { loadPolicy, loadSigner } from "./files.mjs";
import { checkIntegrity, newRequest, platformOptions, readCall } from "./init.mjs";
import { BYTES_MAX, checkOptions } from "./options.mjs";
import { reporting } from "./outcome.mjs";
import { toUrl } from "./request.mjs";
import { toResponse } from "./response.mjs";
import { pollFinal, pollForced } from "./settle.mjs";
import { NoResponse, Unsendable, headerOf } from "./transport.mjs";
import { steps } from "./verify.mjs";
import { watch } from "./watch.mjs";

/** @import { Exchange, FetchOptions, FollowingFetch, Policy, VerifyingFetch }
 *   from "../types/index.mjs" */
/** @import { Call, Opened, Settings, Signer } from "../types/internal.mjs" */
/** @import { Outcome } from "./outcome.mjs" */

const REDIRECTS = [301, 302, 303, 307, 308];
const REDIRECTS_MAX = 20;

/**
 * Creates a `fetch` that resolves only after it has verified the response.
 *
 * @param {FetchOptions} options
 * @returns {FollowingFetch}
 */
export function createFetch(options) {
  checkOptions(options);
  toTolerance(options); // An invalid option throws now, and not at the first call.
  // The result may replace the global `fetch`, and must not call itself then.
  const { fetch = globalThis.fetch, wait = "final", maxBytes = BYTES_MAX, key } = options;
  const gateways = options.gateways && new Gateways(options.gateways);
  const signing = key === undefined ? undefined : loadSigner(key);
  const policies = loadPolicy(options.policy).then((given) => new KnownPolicies(given));
  const loading = Promise.all([policies, signing]);
  loading.catch(() => {}); // Each call reports the error.

  /** @type {(outcome: Outcome, ...given: Parameters<VerifyingFetch>) => Promise<Opened>} */
  const open = async (outcome, input, init) => {
    const request = newRequest(input, init, gateways?.base);
    outcome.record({ method: request.method, fields: [...request.headers] });
    const passed = platformOptions(request, init ?? {});
    const call = await readCall(request, maxBytes);
    const [known, signer] = await loading;
    const policy = known.chain;
    const servers = gateways ?? new Gateways([call.url.origin]);
    if (!servers.serves(call.url, policy.authority)) {
      // Failover would give this request, with its credentials, to the wrong service.
      throw new Unsendable("no-gateway", `${call.url.origin} is not one of the gateways`);
    }
    const settings = {
      ...options, policy, known, fetch, wait, outcome, signal: request.signal, init: passed,
      demote: servers.demote.bind(servers), read: init?.read ?? options.read,
    };
    return { request, call, servers, signer, settings };
  };

  /** @type {VerifyingFetch} */
  const verifying = (input, init) => reporting(async (outcome) => {
    const { request, call, servers, signer, settings } = await open(outcome, input, init);
    const { exchange, last, hops } = await follow(call, request, servers, signer, settings);
    await checkIntegrity(request.integrity, exchange.response.body);
    request.signal.throwIfAborted();
    return toResponse({
      exchange, method: last.method, url: last.url.href.split("#")[0], redirected: hops > 0,
      settle: (signal) => reporting(() => pollFinal(exchange, { ...settings, signal }), outcome),
    });
  });

  /** @type {FollowingFetch["watch"]} */
  const watching = (input, { timeout, interval, ...init } = {}) =>
    watch((outcome) => open(outcome, input, init), timeout, interval);
  return Object.assign(verifying, { policy: async () => (await policies).chain, watch: watching });
}

/**
 * Sends a request, and follows its verified redirects within the service. A redirect to another
 * site is the result, because the policy says nothing about that site's responses.
 *
 * @param {Call} call
 * @param {Request} request
 * @param {Gateways} servers
 * @param {Signer | undefined} signer
 * @param {Settings & { policy: Policy }} settings
 */
async function follow(call, { redirect }, servers, signer, settings) {
  for (let [last, hops] = [call, 0]; ; hops += 1) {
    const sent = await sendCall(last, servers.order, signer, settings);
    const exchange = await pollForced(sent, settings);
    const target = redirect === "manual" ? undefined : redirectTarget(last, exchange);
    if (target && (redirect === "error" || hops === REDIRECTS_MAX)) {
      throw new NoResponse("answer-unexpected", `the redirect to ${target} is not allowed`);
    }
    if (!target || !servers.serves(target, settings.policy.authority)) {
      return { exchange, last, hops };
    }
    last = await redirected(last, target, exchange.response.status, sent);
  }
}

/** The gateways, in the order in which the next request tries them. */
export class Gateways {
  /** @param {readonly (string | URL)[]} urls */
  constructor(urls) {
    if (!Array.isArray(urls) || urls.length === 0) {
      throw new Unsendable("no-gateway", "`gateways` must be a list of at least one URL");
    }
    const parsed = urls.map((url) => toUrl(url, globalThis.location?.href));
    if (parsed.some(({ href, origin }) => href !== `${origin}/`)) {
      throw new Unsendable("url-authority", "a gateway's URL has only a scheme, host and port");
    }
    this.order = [...new Set(parsed.map(({ origin }) => origin))];
    this.base = this.order[0];
  }

  /**
   * Returns whether a URL names a gateway, or the service itself.
   *
   * @param {URL} url
   * @param {string} authority
   */
  serves(url, authority) {
    return /^https?:$/.test(url.protocol) &&
      (this.order.includes(url.origin) || url.host === authority);
  }

  /**
   * Moves the gateways that failed to the end, so that a silent one delays only one request.
   *
   * @param {string[]} failed
   */
  demote(failed) {
    const hasFailed = (/** @type {string} */ server) => failed.includes(server);
    this.order = [...this.order.filter((it) => !hasFailed(it)), ...this.order.filter(hasFailed)];
  }
}

/** @type {(call: Call, exchange: Exchange) => URL | undefined} */
function redirectTarget({ url }, { response }) {
  const location = headerOf(response, "location");
  if (!REDIRECTS.includes(response.status) || location === "") return undefined;
  try {
    return new URL(location, url);
  } catch {
    return undefined;
  }
}

/**
 * Returns the request that follows a redirect, by the rules of the Fetch standard.
 *
 * @param {Call} call
 * @param {URL} url
 * @param {number} status
 * @param {Exchange} previous
 * @returns {Promise<Call>}
 */
async function redirected(call, url, status, previous) {
  const becomesGet = status === 303
    ? !["GET", "HEAD"].includes(call.method) : status < 303 && call.method === "POST";
  const fields = call.fields.filter(([name]) =>
    name !== "idempotency-key" && !(becomesGet && name.startsWith("content-")));
  const next = { ...call, url, fields, first: call.first ?? call };
  if (becomesGet) [next.method, next.body] = ["GET", new Uint8Array()];
  // A read gets a random key, because a gateway that foresees it could order the read too early.
  if (steps.isRead(next)) return { ...next, isKeyGenerated: true };
  // Each key derives from the one before, so repeating the first request repeats no later write.
  const key = headerOf(previous.request, "idempotency-key").replace(/^"(.*)"$/, "$1");
  const derived = await steps.sha256(steps.ascii(`quorate-redirect/1\n${key}`));
  const prefix = key.startsWith("secret-") ? "secret-" : "";
  fields.push(["idempotency-key", `"${prefix}${steps.hex(derived.subarray(0, 16))}"`]);
  return next;
}

// Checks the options of a call, and applies their defaults.

import { toTolerance } from "./as-sent.mjs";
import { KnownPolicies } from "./epochs.mjs";
import { loadPolicy } from "./files.mjs";
import { parseKind } from "./read.mjs";
import { hasLayer2 } from "./receipt.mjs";
import { isBrowser } from "./request.mjs";

/** @import { SendOptions } from "../types/index.mjs" */
/** @import { Sending, Settings } from "../types/internal.mjs" */

export const BYTES_MAX = 33 << 20;
const MAX_TIME_S = 25;
const ATTEMPT_TIME_S = 15;
const HEDGE_S = 1;
/** A takeover finds a new leader sooner, and a replica's gateway would force the request. */
const LAYER2_HEDGE_S = 4;

/**
 * A limit that is not a number would compare as false everywhere, and so limit nothing.
 *
 * @param {Partial<SendOptions>} options
 */
export function checkOptions(options) {
  const { wait = "soft", read, maxAge, maxTime, attemptTime, maxBytes, hedgeAfter } = options;
  if (!["soft", "final"].includes(wait)) {
    throw new TypeError(`wait must be soft or final, not ${wait}`);
  }
  if (read !== undefined && !(typeof read === "string" && parseKind(read))) {
    throw new TypeError(`read must be current or after=N, not ${read}`);
  }
  const limits = { maxAge, maxTime, attemptTime, maxBytes, hedgeAfter };
  for (const [name, value = 0] of Object.entries(limits)) {
    if (typeof value !== "number" || Number.isNaN(value)) {
      throw new TypeError(`${name} must be a number`);
    }
  }
}

/**
 * Applies the defaults, and starts the clock.
 *
 * @param {Settings} options
 * @returns {Promise<Sending>}
 */
export async function startSending(options, requestBytes = 0, allowsReceipts = true) {
  checkOptions(options);
  const { maxTime = MAX_TIME_S + 4 * (requestBytes >> 20), attemptTime = ATTEMPT_TIME_S } = options;
  const known = options.known ?? new KnownPolicies(await loadPolicy(options.policy));
  const policy = known.chain.newest;
  const acceptsReceipts = allowsReceipts && hasLayer2(policy);
  const { hedgeAfter = acceptsReceipts ? LAYER2_HEDGE_S : HEDGE_S, dispatcher } = options;
  return {
    policy,
    known,
    outcome: options.outcome,
    demote: options.demote,
    init: { ...(dispatcher && { dispatcher }), ...options.init },
    fetch: options.fetch ?? fetch,
    signal: options.signal,
    deadline: performance.now() + maxTime * 1000,
    attemptMs: attemptTime * 1000,
    bytesMax: options.maxBytes ?? BYTES_MAX,
    hedgeMs: (hedgeAfter + 2 * (requestBytes >> 20)) * 1000,
    acceptsReceipts,
    tolerance: toTolerance(options, isBrowser() ? globalThis.origin : undefined),
  };
}

// Follows changes of members (rule `newest-policy-only`).

import { NoResponse, Refused, ask, resource } from "./transport.mjs";
import { NotVerified, steps } from "./verify.mjs";

/** @import { ReceivedResponse, Verdict } from "../types/index.mjs" */
/** @import { Attempt, Parsed, Sending } from "../types/internal.mjs" */

/** After these errors, another policy might accept the response. */
export const SIGNER_CODES = ["log-signature-missing", "quorum-missing"];
const FORK = "policy-fork";

/** What a client knows about the epochs. */
export class KnownPolicies {
  #given;
  /** @type {string | undefined} */
  #fork;
  #merging = Promise.resolve();

  /** @param {Parsed} given */
  constructor(given) {
    this.#given = given;
    this.chain = given;
  }

  /**
   * Ignores an invalid chain, because any gateway can serve one. Merges run one at a time, so that
   * a slow one neither undoes another nor misses a fork.
   *
   * @param {string} served
   */
  #merge(served) {
    const merge = async () => {
      const result = await resultOf(steps.mergeChain(this.chain, served, this.#given));
      if (!(result instanceof NotVerified)) this.chain = result;
      else if (result.code === FORK) this.#fork = result.message;
    };
    this.#merging = this.#merging.then(merge, merge);
    return this.#merging;
  }

  /**
   * Checks a response under the attempt's policy, or else under the newest one that is proven.
   *
   * @template {{ verdict: Verdict }} T
   * @param {Parsed} chain It was the newest when the request was sent.
   * @param {ReceivedResponse} response
   * @param {(policy: Parsed) => Promise<T>} check
   * @param {() => Promise<string>} fetchChain
   * @returns {Promise<T>}
   */
  async verifyLive(chain, response, check, fetchChain) {
    const named = steps.namedEpoch(response);
    const isBehind = (/** @type {Parsed} */ { epoch = 0 }) => named > epoch;
    let result = await resultOf(check(chain.newest));
    if (isBehind(chain) || (result instanceof NotVerified && SIGNER_CODES.includes(result.code))) {
      try {
        await this.#merge(await fetchChain());
      } catch (error) {
        if (!(error instanceof NoResponse) || isBehind(this.chain)) throw error;
      }
      chain = this.chain;
      result = await resultOf(check(chain.newest));
    }
    if (this.#fork) throw new Refused(502, FORK, this.#fork);
    if (result instanceof NotVerified) {
      const old = chain.at(named) ?? chain.newest;
      if (old === chain.newest || !hasEnded(chain, await resultOf(check(old)))) throw result;
    } else if (isBehind(chain)) {
      const message = `the gateway does not prove who the members of epoch ${named} are`;
      throw new Refused(502, "policy-unserved", message);
    } else if (!hasEnded(chain, result)) {
      return result;
    }
    throw new Refused(503, "epoch-change", "the members of an ended epoch signed the response");
  }
}

/** @type {<T>(checking: Promise<T>) => Promise<T | NotVerified>} */
const resultOf = (checking) =>
  checking.catch((error) => (error instanceof NotVerified ? error : Promise.reject(error)));

/**
 * Returns whether the response verified, but its signers had no entry of the newest epoch.
 *
 * @param {Parsed} chain
 * @param {{ verdict: Verdict } | NotVerified} result
 */
function hasEnded(chain, result) {
  if (result instanceof NotVerified || !result.verdict.verified) return false;
  const end = chain.proofs.at(-1)?.size ?? 0n;
  return "read" in result.verdict ? result.verdict.index < end : result.verdict.size <= end;
}

/**
 * Returns the unverified policy chain of the attempt's server.
 *
 * @param {Sending} sending
 * @param {Attempt} attempt
 */
export async function fetchPolicies(sending, attempt) {
  const limited = { ...sending, bytesMax: steps.CHAIN_BYTES_MAX };
  try {
    const { body } = await ask(limited, { ...attempt, request: resource("policies") });
    return steps.utf8(body) ?? "";
  } catch (error) {
    if (!(error instanceof NoResponse)) throw error;
    // The request itself has arrived, so this must not look like a failure to connect.
    const code = /^(connect$|tls-)/.test(error.code) ? "connection-broken" : error.code;
    throw new NoResponse(code, `the policies cannot be fetched: ${error.message}`, error);
  }
}

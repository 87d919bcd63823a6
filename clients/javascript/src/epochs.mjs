// Follows members and splits (rules `newest-policy-only` and `receipts-follow-epochs`).

import { batchEpoch, hasRemovedSigner } from "./receipt.mjs";
import { NoResponse, Refused, ask, resource } from "./transport.mjs";
import { NotVerified, steps } from "./verify.mjs";

/** @import { ReceivedResponse, SentRequest, Verdict } from "../types/index.mjs" */
/** @import { Attempt, Parsed, Sending } from "../types/internal.mjs" */

/** After these errors, another policy might accept the response. */
export const SIGNER_CODES =
  ["log-signature-missing", "origin-differs", "quorum-missing", "receipt-stranger"];

/** What a client knows about the epochs. */
export class KnownPolicies {
  #given;
  /** @type {Map<string, { message: string, stops(chain: Parsed): boolean }>} By origin. */
  #forks = new Map();
  #merging = Promise.resolve();

  /** @param {Parsed} given */
  constructor(given) {
    this.#given = given;
    this.chain = given;
  }

  /**
   * Merges run one at a time, so that a slow one neither undoes another nor misses a fork.
   *
   * @param {SentRequest} request It selects the group whose chain grows.
   * @param {string} served
   */
  #merge(request, served) {
    const merge = async () => {
      const { policy, fork } = await steps.mergeChain(this.chain, request, served, this.#given);
      this.chain = policy;
      if (fork) this.#forks.set(fork.origin, fork);
    };
    this.#merging = this.#merging.then(merge, merge);
    return this.#merging;
  }

  /**
   * Checks a response under the attempt's policy, or else under the newest one that is proven.
   *
   * @template {{ verdict: Verdict }} T
   * @param {Parsed} pinned It was the newest of the request's group when the request was sent.
   * @param {SentRequest} request
   * @param {ReceivedResponse} response
   * @param {(policy: Parsed) => Promise<T>} check
   * @param {() => Promise<string>} fetchChain
   * @returns {Promise<T>}
   */
  async verifyLive(pinned, request, response, check, fetchChain) {
    const named = steps.namedEpoch(response);
    const [chain, result] =
      await this.catchUp(pinned, request, named, (it) => check(it.newest), fetchChain);
    if (result instanceof NotVerified) {
      const old = chain.at(named) ?? chain.newest;
      if (old === chain.newest || !hasEnded(chain, await resultOf(check(old)))) throw result;
    } else if (isBehind(chain, named)) {
      throw unserved(named);
    } else if (!hasEnded(chain, result)) {
      return result;
    }
    throw new Refused(503, "epoch-change", "the members of an ended epoch signed the response");
  }

  /**
   * Checks a sequencer's response.
   *
   * @template T
   * @param {Parsed} pinned
   * @param {SentRequest} request
   * @param {ReceivedResponse} response
   * @param {(chain: Parsed) => Promise<T>} check It gets the whole chain: a batch can be older.
   * @param {() => Promise<string>} fetchChain
   * @returns {Promise<T>}
   */
  async verifyReceipt(pinned, request, response, check, fetchChain) {
    const named = batchEpoch(response);
    const [chain, result] = await this.catchUp(pinned, request, named, check, fetchChain);
    if (result instanceof NotVerified) {
      if (result.code !== "receipt-stranger" || !hasRemovedSigner(chain, response)) throw result;
      throw new Refused(503, "epoch-change", "a removed sequencer signed the receipt");
    }
    if (isBehind(chain, named)) throw unserved(named);
    return result;
  }

  /**
   * Checks under `chain`, and again under a fetched one if the members may have changed.
   *
   * @template T
   * @param {Parsed} chain
   * @param {SentRequest} request
   * @param {bigint} named The epoch that the response names.
   * @param {(chain: Parsed) => Promise<T>} check
   * @param {() => Promise<string>} fetchChain
   * @returns {Promise<[Parsed, T | NotVerified]>}
   */
  async catchUp(chain, request, named, check, fetchChain) {
    let result = await resultOf(check(chain));
    const lacksSigners = result instanceof NotVerified && SIGNER_CODES.includes(result.code);
    if (chain.epoch !== undefined && (isBehind(chain, named) || lacksSigners)) {
      const latest = () => steps.chainFor(this.chain, request);
      try {
        await this.#merge(request, await fetchChain());
      } catch (error) {
        if (!(error instanceof NoResponse) || isBehind(await latest(), named)) throw error;
      }
      chain = await latest();
      result = await resultOf(check(chain));
    }
    for (const fork of this.#forks.values()) {
      if (fork.stops(chain)) throw new Refused(502, "policy-fork", fork.message);
    }
    return [chain, result];
  }
}

/** @type {(chain: Parsed, named: bigint) => boolean} */
const isBehind = ({ epoch = 0 }, named) => named > epoch;

const unserved = (/** @type {bigint} */ epoch) => new Refused(502, "policy-unserved",
  `the gateway does not prove who the members of epoch ${epoch} are`);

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
 * @param {string} [group] With only its proofs, no other group can make the text too long.
 */
export async function fetchPolicies(sending, attempt, group) {
  const request = { ...resource("policies"), query: group ? `?group=${group}` : "?" };
  const limited = { ...sending, bytesMax: steps.CHAIN_BYTES_MAX };
  try {
    const { body } = await ask(limited, { ...attempt, request });
    return steps.utf8(body) ?? "";
  } catch (error) {
    if (!(error instanceof NoResponse)) throw error;
    // The request itself has arrived, so this must not look like a failure to connect.
    const code = /^(connect$|tls-)/.test(error.code) ? "connection-broken" : error.code;
    throw new NoResponse(code, `the policies cannot be fetched: ${error.message}`, error);
  }
}

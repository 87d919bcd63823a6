// Owns the idempotency key and the signature of one request, through all of its attempts.
//
// A write keeps its key, because no refusal shows that it had no effect: a gateway may have passed
// the request on, and returned the response to a copy. Only GET and HEAD replace a generated key.

import { Inconclusive, KEY_REUSED } from "./accept.mjs";
import { withNewKey } from "./request.mjs";

/** @import { Failure, SentRequest } from "../types/index.mjs" */

const SIGNED_WINDOW_S = 300;

export class Outgoing {
  #unsigned;
  #sign;
  /** @type {Promise<SentRequest> | undefined} */
  #signed;
  #createdS = Math.floor(Date.now() / 1000);
  /** The servers whose attempt has the current key and signature. */
  #current = new Set();
  #keySeenBy = new Set();
  #signedAgainFor = new Set();
  #rekeyedFor = new Set();

  /**
   * @param {SentRequest} request
   * @param {boolean} isKeyGenerated
   * @param {(request: SentRequest, timeMs: number) => Promise<SentRequest>} [sign]
   */
  constructor(request, isKeyGenerated, sign) {
    this.#unsigned = request;
    this.#sign = sign;
    this.isKeyGenerated = isKeyGenerated;
  }

  /**
   * Records the start of an attempt, and returns its request.
   *
   * @param {string} server
   */
  async request(server) {
    this.#keySeenBy.add(server);
    this.#current.add(server);
    this.#signed ??= this.#sign?.(this.#unsigned, this.#createdS * 1000);
    return (await this.#signed) ?? this.#unsigned;
  }

  /**
   * Adapts the request to a failure. Returns whether to ask the same server again at once.
   *
   * @param {Failure} failure
   */
  recover(failure) {
    // Another attempt may have adapted the request in the meantime.
    if (!this.#current.has(failure.gateway)) return spoilsKey(failure.error);
    return [this.#correctClock(failure), this.#replaceKey(failure)].includes(true);
  }

  /** @param {Failure} failure */
  #correctClock({ gateway, error }) {
    if (!this.#sign || !(error instanceof Inconclusive)) return false;
    const { status, agreedS = this.#createdS } = error;
    const isWrong = status === 401 && Math.abs(agreedS - this.#createdS) > SIGNED_WINDOW_S;
    if (!isWrong || this.#signedAgainFor.has(gateway)) return false;
    this.#signedAgainFor.add(gateway);
    [this.#createdS, this.#signed] = [agreedS, undefined];
    this.#current.clear();
    return true;
  }

  /** @param {Failure} failure */
  #replaceKey({ gateway, error }) {
    const isRead = ["GET", "HEAD"].includes(this.#unsigned.method);
    if (!this.isKeyGenerated || !isRead || !spoilsKey(error)) return false;
    [this.#unsigned, this.#signed] = [withNewKey(this.#unsigned), undefined];
    this.#current.clear();
    // This server may only have reported what another one did with the key.
    const wasShared = this.#keySeenBy.size > 1;
    this.#keySeenBy.clear();
    if (!wasShared || this.#rekeyedFor.has(gateway)) return false;
    this.#rekeyedFor.add(gateway);
    return true;
  }
}

/**
 * Returns whether honest servers may give the same error for this key from now on.
 *
 * @param {Failure["error"]} error
 */
function spoilsKey(error) {
  if (error instanceof Inconclusive) return !error.isTemporary;
  return ["field-unbound", KEY_REUSED].includes(error.code);
}

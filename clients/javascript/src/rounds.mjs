// Decides which servers get another attempt, and when, by the Rust client's rules.
//
// A round tries each server once. A server is not tried again after a permanent refusal or a
// response that does not verify. The others still are, because a single server is not trusted.

import { FRONT_END, Inconclusive } from "./accept.mjs";
import { NoResponse, Refused } from "./transport.mjs";
import { NotVerified } from "./verify.mjs";

/** @import { Failure } from "../types/index.mjs" */
/** @import { Fault } from "../types/internal.mjs" */

/** A standby's `Retry-After` has whole seconds, which would lengthen every failover. */
export const PAUSE_MS = 100;
const NOT_LEADING = "layer2-not-leading";
const NOT_CONNECTED = ["connect", "tls-handshake"];

/** The client gives up after this many consecutive rounds in which it reaches no gateway. */
const SILENT_ROUNDS_MAX = 3;

export class Rounds {
  /** @type {Map<string, Fault>} */
  #errors = new Map();
  #backoff = makeBackoff();
  #hasLeaderFailed = false;
  #isForced = false;

  /**
   * @param {string[]} servers
   * @param {boolean} isLayered
   */
  constructor(servers, isLayered) {
    this.usable = new Set(servers);
    this.isLayered = isLayered;
  }

  /** @param {Failure} failure */
  failed({ gateway, error }) {
    this.#errors.set(gateway, error);
    if (isTemporary(error)) return;
    this.usable.delete(gateway);
    this.#hasLeaderFailed = true;
  }

  /** @param {string} server A replica's gateway that has queued the request. */
  forced(server) {
    this.usable.delete(server);
    this.#isForced = true;
  }

  /** @param {string} server */
  moveToEnd(server) {
    if (this.usable.delete(server)) this.usable.add(server);
  }

  /** Returns the pause before the next round, or Infinity to give up. */
  endRound() {
    const standbys = [...this.#errors].filter(([, { code }]) => code === NOT_LEADING);
    const errors = [...this.#errors.values()].filter(({ code }) => code !== NOT_LEADING);
    this.#errors.clear();
    if (this.#isForced && standbys.length === 0) return Infinity;
    // If the leader has given its answer, its standby is not about to take over.
    if (this.#hasLeaderFailed) for (const [server] of standbys) this.usable.delete(server);
    const mayTakeOver = this.isLayered && !this.#hasLeaderFailed &&
      (standbys.length > 0 || (this.usable.size > 1 && !errors.some(isFromGateway)));
    return mayTakeOver ? PAUSE_MS : this.#backoff(errors, this.usable.size);
  }
}

/** Returns a function that gives the pause after each round, or Infinity to give up. */
function makeBackoff() {
  let [rounds, silentRounds] = [0, 0];
  return (/** @type {Fault[]} */ errors, /** @type {number} */ servers) => {
    const refusals = errors.filter(isFromGateway);
    silentRounds = refusals.length > 0 ? 0 : silentRounds + 1;
    // If the only gateway refuses connections, it is down, and waiting would only hide that.
    const isDown = servers === 1 && errors.some(({ code }) => NOT_CONNECTED.includes(code));
    // These gateways have already waited for a quorum.
    const lacksQuorum = refusals.length > 0 && refusals.every(({ code }) => code === "no-quorum");
    const isSilent = silentRounds >= SILENT_ROUNDS_MAX;
    if (servers === 0 || isSilent || isDown || lacksQuorum) return Infinity;
    const asked = refusals.length > 0 ? Math.min(...refusals.map((it) => it.retryAfter)) : 0;
    return Math.max(50 << Math.min(rounds++, 5), 1000 * asked);
  };
}

/**
 * @param {Fault} error
 * @returns {error is Refused}
 */
const isFromGateway = (error) => error instanceof Refused && error.code !== FRONT_END;

/**
 * Returns whether a later attempt at the same server may succeed.
 *
 * @param {Fault} error
 */
export function isTemporary(error) {
  if (error instanceof Inconclusive) return error.isTemporary;
  if (!(error instanceof Refused)) {
    return error instanceof NoResponse && error.code !== "tls-untrusted";
  }
  const { status, code } = error;
  if (code === FRONT_END) return [408, 429].includes(status) || status >= 500;
  // A 409 means that a request with the same key is still being ordered.
  return [409, 429, 503, 504].includes(status);
}

/**
 * Chooses the error to report, so that a standby's refusal does not hide what the leader did.
 *
 * @param {Failure[]} failures
 */
export function mostRelevant(failures) {
  const rank = (/** @type {Fault} */ error) => {
    // Programs repeat a write after a failure to connect, so it must hide no other error.
    if (error instanceof NoResponse && /^(connect$|tls-)/.test(error.code)) return -1;
    if (!(error instanceof Refused)) return error instanceof NotVerified ? 4 : 0;
    if (error.code === NOT_LEADING) return 1;
    return isTemporary(error) ? 2 : 3;
  };
  const errors = failures.map(({ error }) => error);
  const chosen = errors.reduce((best, error) => (rank(error) >= rank(best) ? error : best));
  // The list is not enumerable, because it has a cycle.
  return Object.defineProperty(chosen, "failures", { value: failures, configurable: true });
}

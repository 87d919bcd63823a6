// Repeats one request at a list of servers until a response verifies, by the Rust client's rules.
//
// A round tries each server once. A server is not tried again after a permanent refusal or a
// response that does not verify. The others still are, because a single server is not trusted.
//
// A paused sequencer accepts connections and then hangs. So while an attempt is slow, the client
// asks the other usable servers for their status, and gives up the attempt if one of them leads. A
// status has no proof, so each server's claim ends at most one attempt per request.

import { FRONT_END, Inconclusive, accept, problemOf } from "./accept.mjs";
import { hasLayer2, hasReceipt } from "./receipt.mjs";
import { NoResponse, Refused, ask, headerOf, resource, sleep } from "./transport.mjs";
import { NotVerified } from "./verify.mjs";

/** @import { Exchange, Failure, ReceivedResponse, SentRequest } from "../types/index.mjs" */
/** @import { Attempt, Sending } from "../types/internal.mjs" */
/** @import { Outgoing } from "./outgoing.mjs" */
/** @typedef {Failure["error"]} Fault */

/** A standby's `Retry-After` has whole seconds, which would lengthen every failover. */
export const PAUSE_MS = 100;
const NOT_LEADING = "layer2-not-leading";
const NOT_CONNECTED = ["connect", "tls-handshake"];
const ANSWER_PATH = /^\/\.well-known\/quorate-layer2\/answer\/[0-9a-f]{32}$/;

/** The client gives up after this many consecutive rounds in which it reaches no gateway. */
const SILENT_ROUNDS_MAX = 3;

/** Without a deadline, no round starts after this time, so refusals cannot loop forever. */
const RETRY_MS_MAX = 25_000;

const ASK_AFTER_MS = 1000;
const ASK_PAUSE_MS = 250;
const STATUS_TIMEOUT_MS = 1000;
const STATUS_BYTES_MAX = 1 << 16;

/**
 * Returns the first verified exchange, or throws the most relevant error.
 *
 * @param {Sending} sending
 * @param {string[]} servers
 * @param {Outgoing} outgoing
 * @param {SentRequest} original The request whose key an error reports.
 * @returns {Promise<Exchange>}
 */
export async function failOver(sending, servers, outgoing, original) {
  const { deadline, signal } = sending;
  const isLayered = hasLayer2(sending.policy);
  const end = deadline === Infinity ? performance.now() + RETRY_MS_MAX : deadline;
  const [usable, backoff] = [new Set(servers), makeBackoff()];
  const acceptWatched = makeWatchedAccept(sending, isLayered ? servers : [], usable);
  /** @type {Failure[]} */
  const failures = [];
  /** @type {Exchange | undefined} */
  let queued;
  let hasLeaderFailed = false;
  for (;;) {
    const start = failures.length;
    for (const server of usable) {
      if (failures.length > 0 && performance.now() >= deadline) break;
      try {
        const checked = await acceptRecovering(sending, outgoing, server, (request) =>
          acceptWatched({ server, request, rivals: usable.size - 1 }, outgoing.isKeyGenerated));
        const forced = isLayered ? forcedPath(checked.response) : undefined;
        const others = servers.filter((other) => other !== server);
        const exchange = { ...checked, servers: [server, ...others], forced, failures };
        if (forced === undefined) return exchange;
        // A sequencer among the other servers may still give the response itself.
        queued ??= exchange;
        usable.delete(server);
      } catch (error) {
        signal?.throwIfAborted();
        if (!isFault(error)) throw error;
        failures.push({ gateway: server, error });
        if (!isTemporary(error)) usable.delete(server);
        hasLeaderFailed ||= !isTemporary(error);
      }
    }
    const round = failures.slice(start);
    const standbys = round.filter(({ error }) => error.code === NOT_LEADING);
    const errors = round.map(({ error }) => error).filter(({ code }) => code !== NOT_LEADING);
    if (queued !== undefined && standbys.length === 0) return queued;
    // If the leader has given its answer, its standby is not about to take over.
    if (hasLeaderFailed) for (const { gateway } of standbys) usable.delete(gateway);
    const mayTakeOver = isLayered && !hasLeaderFailed &&
      (standbys.length > 0 || (usable.size > 1 && !errors.some(isFromGateway)));
    const pause = mayTakeOver ? PAUSE_MS : backoff(errors, usable.size);
    if (performance.now() + pause >= end) {
      if (queued !== undefined) return queued;
      throw mostRelevant(failures, original);
    }
    await sleep(pause, signal);
  }
}

/**
 * Makes an attempt, and repeats it if a new signature or key can help.
 *
 * @param {Sending} sending
 * @param {Outgoing} outgoing
 * @param {string} gateway
 * @param {(request: SentRequest) => ReturnType<typeof accept>} attempt
 */
async function acceptRecovering({ deadline }, outgoing, gateway, attempt) {
  for (;;) {
    try {
      return await attempt(await outgoing.request());
    } catch (error) {
      const mayHelp = isFault(error) && outgoing.recover({ gateway, error });
      if (!mayHelp || performance.now() >= deadline) throw error;
    }
  }
}

/**
 * Returns a function that makes one attempt, and gives it up if another server claims to lead.
 *
 * @param {Sending} sending
 * @param {string[]} servers The servers whose claim can end an attempt.
 * @param {Set<string>} usable
 */
function makeWatchedAccept(sending, servers, usable) {
  const candidates = new Set(servers);
  return async (/** @type {Attempt} */ attempt, /** @type {boolean} */ isKeyGenerated) => {
    const others = [...usable].filter((it) => it !== attempt.server && candidates.has(it));
    if (others.length === 0) return await accept(sending, attempt, isKeyGenerated);
    sending.signal?.throwIfAborted();
    const abort = new AbortController();
    const stop = () => abort.abort(sending.signal?.reason);
    sending.signal?.addEventListener("abort", stop);
    const watched = { ...sending, signal: abort.signal };
    waitForLeader(watched, others).then((leader) => {
      candidates.delete(leader);
      const message = `${attempt.server} did not respond, and ${leader} says that it leads`;
      abort.abort(new NoResponse("timed-out", message));
    }, () => {}); // It rejects only after the attempt has ended.
    try {
      return await accept(watched, attempt, isKeyGenerated);
    } catch (error) {
      // An interrupted fetch of a linked proof must not count as a permanent failure.
      abort.signal.throwIfAborted();
      throw error;
    } finally {
      sending.signal?.removeEventListener("abort", stop);
      abort.abort();
    }
  };
}

/**
 * Returns the first server that claims to lead, unless the signal aborts first.
 *
 * @param {Sending} sending
 * @param {string[]} servers
 */
async function waitForLeader(sending, servers) {
  const limits = { attemptMs: STATUS_TIMEOUT_MS, bytesMax: STATUS_BYTES_MAX };
  for (let pause = ASK_AFTER_MS; ; pause = ASK_PAUSE_MS) {
    await sleep(pause, sending.signal);
    for (const server of servers) {
      const asking = { ...sending, ...limits, deadline: performance.now() + STATUS_TIMEOUT_MS };
      const attempt = { server, request: resource("status"), rivals: 0 };
      const page = await ask(asking, attempt).catch(() => undefined);
      if (page?.status === 200 && problemOf(page.body).role === "leading") return server;
    }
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

/** @type {(error: unknown) => error is Fault} */
export const isFault = (error) =>
  error instanceof NotVerified || error instanceof Refused || error instanceof NoResponse;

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
function isTemporary(error) {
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
 * @param {SentRequest} request
 */
export function mostRelevant(failures, request) {
  const rank = (/** @type {Fault} */ error) => {
    if (!(error instanceof Refused)) return error instanceof NotVerified ? 4 : 0;
    if (error.code === NOT_LEADING) return 1;
    return isTemporary(error) ? 2 : 3;
  };
  const errors = failures.map(({ error }) => error);
  const chosen = errors.reduce((best, error) => (rank(error) >= rank(best) ? error : best));
  // The list is not enumerable, because it has a cycle.
  return withKeyOf(request, Object.defineProperty(chosen, "failures", { value: failures }));
}

/**
 * Gives an error the key with which the caller can repeat its request. The key is not enumerable,
 * because it must stay out of logs.
 *
 * @type {<T>(request: SentRequest, error: T) => T}
 */
export function withKeyOf(request, error) {
  const key = { value: headerOf(request, "idempotency-key"), configurable: true };
  return isFault(error) ? Object.defineProperty(error, "idempotencyKey", key) : error;
}

/** @param {ReceivedResponse} response */
function forcedPath(response) {
  const location = headerOf(response, "location");
  const isQueued = response.status === 202 && !hasReceipt(response);
  return isQueued && ANSWER_PATH.test(location) ? location : undefined;
}

// Waits until a quorum has proven the response to a promised or forced request.

import { NOT_FINAL, throwIfRefused, withHeader } from "./accept.mjs";
import { fetchPolicies } from "./epochs.mjs";
import { Failover } from "./failover.mjs";
import { startSending } from "./options.mjs";
import { Outgoing } from "./outgoing.mjs";
import { Race } from "./race.mjs";
import { withFloor } from "./read.mjs";
import { batchEpoch, verifySince } from "./receipt.mjs";
import { prefersInline, prepare, toCall } from "./request.mjs";
import { PAUSE_MS, mostRelevant } from "./rounds.mjs";
import { Refused, ask, isFault, resource, sleep } from "./transport.mjs";
import { NotVerified, steps } from "./verify.mjs";

/** @import { Exchange, Failure } from "../types/index.mjs" */
/** @import { Fault, Sending, Settings } from "../types/internal.mjs" */

const RECEIPT_BYTES_MAX = 1 << 20;
const STILL_FORCED = '{"state":"forced"}\n';

/**
 * Polls all servers for the final receipt. No poll waits for that of another server.
 *
 * @type {(exchange: Exchange, settings: Settings) => Promise<Exchange>}
 */
export async function pollFinal(exchange, settings) {
  const [{ verdict }, servers] = [exchange, new Set(exchange.servers)];
  if (verdict.verified) return exchange;
  const sending = { ...(await startSending(settings)), bytesMax: RECEIPT_BYTES_MAX };
  /** @type {Map<string, Exchange | Fault | undefined>} */
  const latest = new Map();
  /** @type {Race<Exchange | undefined>} */
  const race = new Race(sending, (server, result) => latest.set(server, result));
  try {
    for (let pollAt = 0; ;) {
      if (!(await race.wait(pollAt))) {
        for (const server of servers) {
          // One Byzantine sequencer must not hide the other's valid receipt.
          if (race.running.has(server) || latest.get(server) instanceof NotVerified) continue;
          race.start(server, (own) => askForReceipt(own, server, exchange, verdict.receipt));
        }
        pollAt = performance.now() + PAUSE_MS;
        if (pollAt >= sending.deadline) pollAt = Infinity;
      }
      /** @type {Failure[]} */
      const failures = [];
      for (const [gateway, result] of latest) {
        if (isFault(result)) failures.push({ gateway, error: result });
        else if (result !== undefined) return withFloor(result, BigInt(exchange.floor ?? 0));
      }
      if (pollAt !== Infinity) {
        if (failures.length === servers.size) throw mostRelevant(failures);
      } else if (race.running.size === 0) {
        const rejected = failures.filter(({ error }) => error instanceof NotVerified);
        const error = new Refused(504, NOT_FINAL, "the final receipt is not ready");
        throw mostRelevant([...rejected, { gateway: exchange.servers[0], error }]);
      }
    }
  } finally {
    race.close();
  }
}

/**
 * Returns the settled exchange, or undefined while the receipt is pending.
 *
 * @param {Sending} sending
 * @param {string} server
 * @param {Exchange} exchange
 * @param {string} id
 */
async function askForReceipt(sending, server, exchange, id) {
  const attempt = { server, request: resource(`receipt/${id}`), rivals: 0 };
  const page = await ask(sending, attempt);
  throwIfRefused(page);
  if (page.status === 202) return undefined;
  if (page.status !== 200) throw new Refused(page.status, "answer-unexpected", "no receipt");
  const response = withHeader(exchange.response, "quorate-final", page.body);
  const [{ known }, { request }] = [sending, exchange];
  const pinned = await steps.ownerOf(known.chain, request);
  const since = exchange.policy?.epoch ?? 0;
  const [chain, result] = await known.catchUp(pinned, request, batchEpoch(response),
    (policy) => verifySince(since, { policy, request, response }),
    () => fetchPolicies(sending, attempt, pinned.group));
  if (result instanceof NotVerified) throw result;
  const verdict = { ...result, unchecked: steps.uncheckedHeaders(request, response) };
  const hasLearned = (chain.epoch ?? 0) > since;
  return { ...exchange, response, verdict, ...(hasLearned && { policy: known.chain }) };
}

/** @type {(exchange: Exchange, settings: Settings) => Promise<Exchange>} */
export async function pollForced(exchange, settings) {
  const { forced } = exchange;
  let { servers } = exchange;
  if (forced === undefined) return exchange;
  const sending = await startSending(settings, 0, false);
  const call = toCall(new URL(forced, servers[0]), {});
  const asksForInline = await prefersInline(sending.policy);
  for (;;) {
    // Each poll needs a new key, because a retry would get the first poll's response.
    const poll = new Outgoing(prepare(call, false, asksForInline), call.isKeyGenerated);
    const answer = await new Failover(sending, servers, poll).run();
    ({ servers } = answer);
    const { status, body } = answer.response;
    if (status !== 202 || steps.utf8(body) !== STILL_FORCED) return answer;
    if (performance.now() + PAUSE_MS >= sending.deadline) {
      const detail = `the forced request still waits; fetch ${forced} later`;
      const error = new Refused(504, NOT_FINAL, detail);
      throw mostRelevant([{ gateway: servers[0], error }]);
    }
    await sleep(PAUSE_MS, sending.signal);
  }
}

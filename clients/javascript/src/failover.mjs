// Schedules the attempts of one request, until a response verifies or retrying is useless.
//
// A round asks the usable servers in turn. If an attempt makes no progress for `hedgeMs`, it stays
// open while the next one starts, and the first verified response wins. The idempotency key makes
// this safe. While a round waits for its slow attempts, it repeats those that have failed.

import { FRONT_END } from "./accept.mjs";
import { Race } from "./race.mjs";
import { hasLayer2, hasReceipt } from "./receipt.mjs";
import { PAUSE_MS, Rounds, mostRelevant } from "./rounds.mjs";
import { makeWatchedAccept } from "./takeover.mjs";
import { NoResponse, Refused, headerOf, isFault, wasUnsent } from "./transport.mjs";

/** @import { Exchange, Failure, ReceivedResponse } from "../types/index.mjs" */
/** @import { Fault, Sending } from "../types/internal.mjs" */
/** @import { Outgoing } from "./outgoing.mjs" */
/** @typedef {Pick<Exchange, "request" | "response" | "verdict">} Checked */

const ANSWER_PATH = /^\/\.well-known\/quorate-layer2\/answer\/[0-9a-f]{32}$/;

/** Without a deadline, no round starts after this time, so refusals cannot loop forever. */
const RETRY_MS_MAX = 25_000;

export class Failover {
  /** @type {Failure[]} */
  #failures = [];
  /** @type {Set<string>} In the order of their first attempts. */
  #asked = new Set();
  /** @type {Map<string, number>} The times from the `Retry-After` of front ends. */
  #blockedUntil = new Map();
  /** @type {Map<string, number>} These times count only if the round lasts that long. */
  #repeatAt = new Map();
  /** @type {Exchange | undefined} */
  #answer;
  /** @type {Exchange | undefined} */
  #queued;
  /** @type {Race<Checked>} */
  #race;
  #sending;
  #servers;
  #outgoing;
  #rounds;
  #accept;
  #end;

  /**
   * @param {Sending} sending
   * @param {string[]} servers
   * @param {Outgoing} outgoing
   */
  constructor(sending, servers, outgoing) {
    const { deadline, policy } = sending;
    this.#sending = sending;
    this.#servers = servers;
    this.#outgoing = outgoing;
    this.#rounds = new Rounds(servers, hasLayer2(policy));
    this.#accept = makeWatchedAccept(hasLayer2(policy) ? servers : [], this.#rounds.usable);
    this.#end = deadline === Infinity ? performance.now() + RETRY_MS_MAX : deadline;
    this.#race = new Race(sending, (server, result) => this.#record(server, result));
  }

  /** Returns the first verified exchange, or throws the most relevant error. */
  async run() {
    const race = this.#race;
    try {
      while (!this.#answer) {
        await this.#askInTurn();
        await this.#awaitSlow();
        const start = this.#nextRoundAt();
        if (start >= this.#end) break;
        while (!this.#answer && (await race.wait(start)));
      }
      while (race.running.size > 0 && !this.#exchange) await race.wait(Infinity);
      if (this.#exchange) return this.#exchange;
      throw mostRelevant(this.#failures);
    } finally {
      race.close();
      this.#sending.demote?.(this.#suspects());
    }
  }

  get #exchange() {
    return this.#answer ?? this.#queued;
  }

  /** Returns the servers that failed, were overtaken, or kept the caller waiting. */
  #suspects() {
    const failed = this.#failures.map(({ gateway }) => gateway);
    const winner = this.#answer?.servers[0];
    if (winner !== undefined) return failed.filter((it) => it !== winner);
    return [...failed, ...this.#race.running.keys()];
  }

  async #askInTurn() {
    const [race, { usable }, { deadline, hedgeMs }] = [this.#race, this.#rounds, this.#sending];
    for (const server of [...usable]) {
      if (this.#answer || (this.#asked.size > 0 && performance.now() >= deadline)) return;
      const isBlocked = (this.#blockedUntil.get(server) ?? 0) > performance.now();
      if (isBlocked || race.running.has(server) || !usable.has(server)) continue;
      this.#start(server);
      while (race.running.has(server) && !this.#answer) {
        if (performance.now() >= race.progressAt + hedgeMs) {
          this.#rounds.moveToEnd(server);
          break;
        }
        await race.wait(race.progressAt + hedgeMs);
      }
    }
  }

  async #awaitSlow() {
    let slow = [...this.#race.running.keys()];
    while (slow.length > 0 && !this.#exchange) {
      const due = [...this.#repeatAt].filter(([it]) => this.#rounds.usable.has(it));
      const [server, at] = due.sort(([, a], [, b]) => a - b)[0] ?? ["", Infinity];
      if (!(await this.#race.wait(at < this.#end ? at : Infinity))) this.#start(server);
      slow = slow.filter((it) => this.#race.running.has(it));
    }
  }

  #nextRoundAt() {
    const pause = this.#rounds.endRound();
    const unblocked = [...this.#rounds.usable].map((it) => this.#blockedUntil.get(it) ?? 0);
    return Math.max(performance.now() + pause, Math.min(...unblocked));
  }

  /** @param {string} server */
  #start(server) {
    this.#repeatAt.delete(server);
    this.#asked.add(server);
    this.#race.start(server, (sending) => this.#ask(sending, server));
  }

  /**
   * Makes an attempt, and repeats it if a new signature or key can help.
   *
   * @param {Sending} sending
   * @param {string} server
   */
  async #ask(sending, server) {
    const { outcome, signal } = sending;
    const hasUntried = this.#servers.some((it) => !this.#asked.has(it));
    // The repeats share this half, so that a server cannot gain time by causing them.
    const deadline = hasUntried ? (performance.now() + sending.deadline) / 2 : sending.deadline;
    for (;;) {
      const request = await this.#outgoing.request(server);
      const attempt = { server, request, rivals: this.#rounds.usable.size - 1, deadline };
      signal?.throwIfAborted();
      outcome.deliveries += 1;
      try {
        return await this.#accept(sending, attempt, this.#outgoing.isKeyGenerated);
      } catch (error) {
        signal?.throwIfAborted();
        if (wasUnsent(error)) outcome.deliveries -= 1;
        const mayHelp = isFault(error) && this.#outgoing.recover({ gateway: server, error });
        if (!mayHelp || performance.now() >= deadline) throw error;
      }
    }
  }

  /**
   * @param {string} server
   * @param {Checked | Fault} result
   */
  #record(server, result) {
    if (isFault(result)) return this.#recordFailure({ gateway: server, error: result });
    const forced = this.#rounds.isLayered ? forcedPath(result.response) : undefined;
    const servers = [server, ...this.#servers.filter((other) => other !== server)];
    const exchange = { ...result, servers, forced, failures: this.#failures };
    if (forced === undefined) {
      this.#answer = exchange;
      const asked = [...this.#asked];
      for (const gateway of asked.slice(0, asked.indexOf(server))) {
        if (!this.#race.running.has(gateway)) continue;
        const error = new NoResponse("timed-out", `${gateway} did not respond before ${server}`);
        this.#failures.push({ gateway, error });
      }
    } else {
      // A sequencer among the other servers may still give the response itself.
      this.#queued ??= exchange;
      this.#rounds.forced(server);
    }
  }

  /** @param {Failure} failure */
  #recordFailure(failure) {
    const [{ gateway, error }, now] = [failure, performance.now()];
    this.#failures.push(failure);
    this.#rounds.failed(failure);
    const askedMs = error instanceof Refused ? 1000 * error.retryAfter : 0;
    if (error.code === FRONT_END) this.#blockedUntil.set(gateway, now + askedMs);
    if (["timed-out", "no-quorum"].includes(error.code)) return;
    this.#repeatAt.set(gateway, now + Math.max(this.#sending.hedgeMs, askedMs, PAUSE_MS));
  }
}

/** @param {ReceivedResponse} response */
function forcedPath(response) {
  const location = headerOf(response, "location");
  const isQueued = response.status === 202 && !hasReceipt(response);
  return isQueued && ANSWER_PATH.test(location) ? location : undefined;
}

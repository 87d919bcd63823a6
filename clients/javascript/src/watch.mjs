// Follows the state of a resource: an unproven signal says when to make a verified read.
//
// A period starts with a `current` read at the next gateway, and lasts one timeout. No signal
// extends it, so a gateway that hides a change or serves old states delays an update by one period
// at most.
//
// During a period, one gateway at a time is asked for a log head beyond the highest verified entry.
// Its size goes into one `after` read at the same gateway, and nowhere else. A gateway orders a
// read whose entry it does not reach, so after a failure no size is used for one timeout.
//
// An ordered read grows the log, which would wake other watchers. So a whole timeout follows it.
// But reads are also ordered while the program restarts. So after a read without ordering, that
// pause begins at one interval, and doubles.

import { accept } from "./accept.mjs";
import { sendCall } from "./fetch.mjs";
import { checkIntegrity } from "./init.mjs";
import { startSending } from "./options.mjs";
import { reporting } from "./outcome.mjs";
import { withFloor, withRead } from "./read.mjs";
import { hasLayer2 } from "./receipt.mjs";
import { prefersInline, prepare } from "./request.mjs";
import { toResponse } from "./response.mjs";
import { isTemporary } from "./rounds.mjs";
import { pollForced } from "./settle.mjs";
import { Refused, Unsendable, ask, isFault, resource, sleep } from "./transport.mjs";
import { NotVerified, steps } from "./verify.mjs";

/** @import { Exchange, ReceivedResponse, VerifiedResponse } from "../types/index.mjs" */
/** @import { Fault, Opened } from "../types/internal.mjs" */
/** @import { Outcome } from "./outcome.mjs" */

const HEAD_BYTES_MAX = 1 << 17;
/** Random delays of up to this share of a wait keep watchers from acting at the same moment. */
const SPREAD = 0.1;
/** A request does not repeat an attempt after these errors, but a dead server causes them. */
const PASSING = ["proof-unavailable", "group-failed"];

/**
 * Yields each new state. Nothing is in progress between two of them, so `break` has nothing to end.
 *
 * @param {(outcome: Outcome) => Promise<Opened>} open
 * @returns {AsyncGenerator<VerifiedResponse, void, undefined>}
 */
export async function* watch(open, timeout = 25, interval = 1) {
  for (const [name, value] of Object.entries({ timeout, interval })) {
    if (!Number.isFinite(value) || value <= 0) {
      throw new TypeError(`${name} must be a positive number`);
    }
  }
  const opened = await reporting(async (outcome) => checkWatchable(await open(outcome)));
  const { request, call } = opened;
  const watcher = new Watcher(opened, timeout * 1000, interval * 1000);
  for (;;) {
    const exchange = await watcher.nextState();
    await checkIntegrity(request.integrity, exchange.response.body);
    request.signal.throwIfAborted();
    const url = call.url.href.split("#")[0];
    yield toResponse({
      exchange, method: call.method, url, redirected: false, settle: async () => exchange,
    });
  }
}

/** @param {Opened} opened */
function checkWatchable(opened) {
  const { method, headers } = opened.request;
  if (method !== "GET") throw new Unsendable("request-unwritable", "watch sends only GET");
  if (headers.has("idempotency-key") || headers.has("quorate-read")) {
    const message = "watch chooses Idempotency-Key and Quorate-Read itself";
    throw new Unsendable("request-unwritable", message);
  }
  return opened;
}

/** Decides when and where to read. Its times are those of `performance.now()`. */
class Watcher {
  /** In the order in which the next period tries them. */
  #servers;
  /** @type {string[]} The gateways that may signal in this period. */
  #sources = [];
  /** @type {Set<string>} Those of them that have shown the owner's log. */
  #inGroup = new Set();
  /** The highest verified entry. */
  #index = 0n;
  /** @type {ReceivedResponse | undefined} */
  #state;
  #periodEnd = -Infinity;
  #readAt = -Infinity;
  #useSizesAt = -Infinity;
  #opened;
  #timeoutMs;
  #intervalMs;
  #pauseMs;
  /** The pause after the next ordered read. */
  #orderedPauseMs;

  /**
   * @param {Opened} opened
   * @param {number} timeoutMs
   * @param {number} intervalMs
   */
  constructor(opened, timeoutMs, intervalMs) {
    this.#opened = opened;
    this.#servers = opened.servers.order;
    this.#timeoutMs = this.#orderedPauseMs = timeoutMs;
    this.#intervalMs = this.#pauseMs = intervalMs;
  }

  /** Returns the next verified exchange whose status or body has changed. */
  async nextState() {
    for (;;) {
      const size = await this.#awaitSignal();
      await this.#sleepUntil(this.#readAt);
      const now = performance.now();
      this.#readAt = now + this.#intervalMs;
      const mayUseSize = now >= this.#useSizesAt && this.#readAt <= this.#periodEnd;
      const exchange =
        await (size !== undefined && mayUseSize ? this.#readAfter(size) : this.#startPeriod());
      if (exchange && this.#record(exchange)) return exchange;
    }
  }

  /**
   * Returns whether the exchange has a new state.
   *
   * @param {Exchange} exchange
   */
  #record({ verdict, response }) {
    this.#pauseMs = this.#intervalMs;
    if ("read" in verdict) {
      this.#orderedPauseMs = Math.min(this.#intervalMs, this.#timeoutMs);
    } else {
      // A gateway that holds the response back must not gain time by that.
      this.#rest(this.#orderedPauseMs - Math.max(0, performance.now() - this.#readAt));
      this.#orderedPauseMs = Math.min(2 * this.#orderedPauseMs, this.#timeoutMs);
    }
    if (!verdict.verified || verdict.index < this.#index) return false;
    const isNew = this.#state === undefined || differ(this.#state, response);
    [this.#index, this.#state] = [BigInt(verdict.index), response];
    return isNew;
  }

  async #startPeriod() {
    const [{ call, signer, settings }, servers] = [this.#opened, this.#servers];
    this.#sources = [];
    try {
      const exchange = await reporting(async (outcome) => {
        /** @type {Opened["settings"]} */
        const current = { ...settings, outcome, read: "current", wait: "final" };
        return await pollForced(await sendCall(call, servers, signer, current), current);
      });
      this.#passOver(exchange.servers[0]);
      this.#sources = [exchange.servers[0], ...this.#servers.slice(0, -1)];
      this.#inGroup.clear();
      this.#periodEnd = performance.now() + this.#timeoutMs * (1 - SPREAD * Math.random());
      return exchange;
    } catch (error) {
      settings.signal?.throwIfAborted();
      if (!isFault(error) || isPermanent(error, servers)) throw error;
      this.#passOver(servers[0]);
      this.#rest(this.#pauseFor(error));
      return undefined;
    }
  }

  /**
   * Makes one attempt, at the gateway that has signalled this size.
   *
   * @param {bigint} size It is beyond the highest verified entry.
   */
  async #readAfter(size) {
    const [{ call, settings }, [server], floor] = [this.#opened, this.#sources, size - 1n];
    const sending = { ...(await startSending(settings)), deadline: this.#periodEnd };
    const prepared = prepare(call, false, await prefersInline(sending.policy));
    const request = await withRead(sending.policy, prepared, { read: "after", floor }, true);
    try {
      const checked = await accept(sending, { server, request, rivals: 0 }, true);
      return withFloor({ ...checked, servers: [server], forced: undefined, failures: [] }, floor);
    } catch (error) {
      settings.signal?.throwIfAborted();
      if (!isFault(error)) throw error;
      this.#useSizesAt = performance.now() + this.#timeoutMs;
      this.#rest(0);
      return undefined;
    }
  }

  /** Returns the size of a log with an unseen entry, or undefined at the end of the period. */
  async #awaitSignal() {
    const { call, settings } = this.#opened;
    while (this.#sources.length > 0 && performance.now() < this.#periodEnd) {
      const [server] = this.#sources;
      const owner = await steps.chainFor(settings.known.chain, prepare(call, false));
      // Another group's gateway would wait for its own log, so it first has to name that log.
      const waits = owner.group === undefined || this.#inGroup.has(server);
      const head = await this.#fetchHead(server, waits);
      if (head === undefined) {
        await this.#tryNextSource();
      } else if (head.origin !== owner.origin) {
        this.#sources.shift();
      } else if (head.size > this.#index + 1n) {
        await sleep(this.#intervalMs * SPREAD * Math.random(), settings.signal);
        return head.size;
      } else if (waits) {
        // The gateway is shutting down, or is too old to wait.
        await this.#tryNextSource();
      } else {
        this.#inGroup.add(server);
      }
    }
    await this.#sleepUntil(this.#periodEnd);
    return undefined;
  }

  /**
   * Returns the unverified origin and size of the gateway's log.
   *
   * @param {string} server
   * @param {boolean} waits
   */
  async #fetchHead(server, waits) {
    const { settings } = this.#opened;
    const query = waits ? `?after=${this.#index + 1n}` : "?";
    const request = { ...resource("log/checkpoint"), query };
    const limits = { deadline: this.#periodEnd, attemptMs: Infinity, bytesMax: HEAD_BYTES_MAX };
    const sending = { ...(await startSending(settings)), ...limits };
    try {
      const { status, body } = await ask(sending, { server, request, rivals: 0 });
      const [origin, line = ""] = (steps.utf8(body) ?? "").split("\n", 2);
      const size = steps.number(line);
      return status === 200 && size !== undefined ? { origin, size } : undefined;
    } catch (error) {
      settings.signal?.throwIfAborted();
      if (!isFault(error)) throw error;
      return undefined;
    }
  }

  async #tryNextSource() {
    this.#sources = [...this.#sources.slice(1), this.#sources[0]];
    await this.#sleepUntil(Math.min(performance.now() + this.#nextPauseMs(), this.#periodEnd));
  }

  /**
   * Returns the pause after a read that no gateway has answered.
   *
   * @param {Fault} error
   */
  #pauseFor(error) {
    const isDelivered = error.mayHaveExecuted && hasLayer2(this.#opened.settings.policy);
    const mayBeOrdered = isDelivered || error instanceof NotVerified || error.code === "timed-out";
    if (mayBeOrdered) return this.#timeoutMs;
    const askedMs = error instanceof Refused ? 1000 * error.retryAfter : 0;
    return Math.min(Math.max(this.#nextPauseMs(), askedMs), this.#timeoutMs);
  }

  /** Returns a pause that doubles each time that all sources have failed. */
  #nextPauseMs() {
    const [pauseMs, growth] = [this.#pauseMs, 2 ** (1 / Math.max(this.#sources.length, 1))];
    this.#pauseMs = Math.min(growth * pauseMs, this.#timeoutMs);
    return pauseMs * (1 + SPREAD * Math.random());
  }

  /**
   * Lets the next period start at the gateway that follows this one.
   *
   * @param {string} server
   */
  #passOver(server) {
    const position = this.#servers.indexOf(server) + 1;
    this.#servers = [...this.#servers.slice(position), ...this.#servers.slice(0, position)];
  }

  /**
   * Ends the period after this time, and takes no signal until then.
   *
   * @param {number} ms
   */
  #rest(ms) {
    [this.#sources, this.#periodEnd] = [[], performance.now() + ms];
  }

  /** @param {number} time */
  async #sleepUntil(time) {
    // A timer may end slightly early.
    while (performance.now() < time) {
      await sleep(time - performance.now(), this.#opened.settings.signal);
    }
  }
}

/** @type {(one: ReceivedResponse, other: ReceivedResponse) => boolean} */
const differ = (one, other) => one.status !== other.status ||
  one.body.length !== other.body.length || one.body.some((byte, at) => byte !== other.body[at]);

/**
 * Returns whether every server has failed for good. No single one is trusted to end a watch.
 *
 * @param {Fault} error
 * @param {string[]} servers
 */
function isPermanent({ code, failures = [] }, servers) {
  const lasting = failures.filter(({ error }) => !isTemporary(error));
  const dropped = new Set(lasting.map(({ gateway }) => gateway));
  return !PASSING.includes(code) && servers.every((server) => dropped.has(server));
}

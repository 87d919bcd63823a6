// An outbox and timers for node:http. See docs/guide/outside-calls.md.
//
// Import it as `quorate-client/outbox`, or copy this file. It must be part of the program's
// version. Save the outbox as JSON with the rest of your state. A handler that throws runs again
// later, so it must throw before it changes anything.

import { createHmac, randomBytes } from "node:crypto";
import { json } from "node:stream/consumers";

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @typedef {{ vouched: string, responses: { status: number, body: string | null }[] }} Result */
/** @typedef {Record<string, string>} HeaderMap */
/**
 * @typedef {object} CallOptions
 * @property {string} [key] Equal keys give equal IDs.
 * @property {number | null} [deadlineMs] It is 23 hours by default. `null` retries without end.
 */
/**
 * @typedef {object} Call Release 0.5 writes only the first three members.
 * @property {HeaderMap} headers
 * @property {string} [body]
 * @property {unknown} context
 * @property {string} [seed]
 * @property {number} [created]
 * @property {number} [deadline]
 */
/**
 * @typedef {object} Job Release 0.5 writes only the first two members.
 * @property {number} due
 * @property {unknown} context
 * @property {number} number
 * @property {string} [seed]
 * @property {number} [start] The deadlines of its calls count from this time.
 * @property {string} [destination] The job reports an expired call to this destination.
 */

// Receivers may forget a key after 24 hours. The grace period is for results that are under way.
const [DEADLINE_MS, GRACE_MS, EXPIRED_MAX] = [23 * 3_600_000, 60_000, 256];
const [LISTED_MAX, JOBS_MAX, RETRY_MS] = [64, 256, 60_000];
const NEVER = Number.MAX_SAFE_INTEGER;
const ROUTE = /^\/\.well-known\/quorate\/outbox(?:\/([\w-]+)\/([\w-]+))?(?:\?|$)/;

/** A call with this destination and key has not ended yet. */
export class CallWaits extends Error {
  name = "CallWaits";
}

export class Outbox {
  #state = {
    secret: drawSeed(),
    jobCount: 0,
    /** No call has an earlier deadline, so most polls need not look at them all. */
    deadlineMin: NEVER,
  };
  /** The running handler. If it runs again after a recovery, it derives the same IDs.
   * @type {{ seed: string, start?: number, made: Map<string, number> } | undefined} */
  #scope;
  #isMigrated = false;

  /**
   * @param {Record<string, (context: any, result: Result) => unknown>} onResult by destination
   * @param {(context: any) => unknown} onTimer
   * @param {{ calls: any[], jobs: any[] }} saved
   */
  constructor(onResult, onTimer, saved = { calls: [], jobs: [] }) {
    this.onResult = onResult;
    this.onTimer = onTimer;
    /** @type {Map<string, Map<string, Call>>} */
    this.calls = new Map(saved.calls.map(([name, calls]) => [name, new Map(calls)]));
    const { state, expired = [] } = saved.jobs.find((job) => job.state) ?? {};
    Object.assign(this.#state, state);
    /** @type {Job[]} */
    this.jobs = [...saved.jobs.filter((job) => !job.state), ...expired];
    for (const job of this.jobs) job.number ??= this.#state.jobCount++;
    this.jobs.sort(compareJobs);
  }

  toJSON() {
    // After a rollback, release 0.5 saves only calls and jobs. So a job that is never due holds
    // the rest, including the jobs that are not for `onTimer`.
    const expired = this.jobs.filter((job) => job.destination);
    const rest = { due: NEVER, state: this.#state, expired };
    return {
      calls: [...this.calls].map(([name, calls]) => [name, [...calls]]),
      jobs: [...this.jobs.filter((job) => !job.destination), rest],
    };
  }

  /**
   * Queues a call like `POST /charges`, and returns its ID.
   * @param {string} destination
   * @param {string} line
   * @param {unknown} body It becomes JSON, or is empty for undefined.
   * @param {unknown} context
   * @param {CallOptions} options
   */
  call(destination, line, body, context, options = {}) {
    const { key, deadlineMs = DEADLINE_MS } = options;
    if (!this.onResult[destination]) {
      throw new RangeError(`no function takes the results of ${destination}`);
    }
    if (key !== undefined && !(typeof key === "string" && key)) {
      throw new RangeError("a key must be a string that is not empty");
    }
    if (deadlineMs !== null && !(Number.isFinite(deadlineMs) && deadlineMs > 0)) {
      throw new RangeError("a deadline must be a positive number, or null");
    }
    const headers = { call: line, "content-type": "application/json" };
    const message = { headers, body: JSON.stringify(body) };
    const seed = key
      ? derive(this.#state.secret, destination, key)
      : this.#nextSeed("call", destination, message);
    const id = derive(seed, "id").slice(0, 32);
    const calls = this.calls.get(destination) ?? new Map();
    if (calls.has(id) || this.#scope?.seed === seed) {
      if (key) throw new CallWaits(`a call to ${destination} with this key has not ended`);
      return id;
    }
    const created = Date.now();
    const deadline = deadlineMs === null ? undefined : (this.#scope?.start ?? created) + deadlineMs;
    this.#noteDeadline(deadline);
    this.calls.set(destination, calls.set(id, { context, seed, created, deadline, ...message }));
    return id;
  }

  /** Runs `onTimer(context)` at that time in Unix milliseconds, or later. */
  at(/** @type {number} */ due, /** @type {unknown} */ context) {
    if (!Number.isFinite(Number(due))) throw new RangeError("a job's time must be a finite number");
    const [seed, start] = [this.#nextSeed("job", context), Math.max(due, Date.now())];
    this.#insert({ due: Number(due), context, number: this.#state.jobCount++, seed, start });
  }

  /** Returns whether it has answered the request. Call it before any login or CSRF check. */
  async serve(/** @type {IncomingMessage} */ request, /** @type {ServerResponse} */ response) {
    const [route, destination, id] = ROUTE.exec(request.url ?? "") ?? [];
    if (!route) return false;
    // By its ID alone, a result of a less trusted destination could settle the call.
    const call = this.calls.get(destination)?.get(id);
    if (request.method === "POST" && !id) {
      response.end(JSON.stringify(await this.#poll()));
    } else if (request.method === "GET" && call && Date.now() < (call.deadline ?? NEVER)) {
      const isDone = await succeeds(() => this.#fetch(destination, id, call, response));
      if (!isDone) response.writeHead(500).end();
    } else if (request.method === "PUT" && call) {
      const isDone = await this.#handle({ seed: call.seed }, async () =>
        this.onResult[destination](call.context, /** @type {Result} */ (await json(request))));
      if (isDone) this.calls.get(destination)?.delete(id);
      response.writeHead(isDone ? 204 : 500).end();
    } else {
      response.writeHead(404).end();
    }
    return true;
  }

  async #poll() {
    const now = Date.now();
    if (!this.#isMigrated) this.#migrate(now);
    this.#expire(now);
    const due = this.jobs.slice(0, JOBS_MAX).filter((job) => job.due <= now);
    for (const { number } of due) await this.#run(number);
    const wake = Math.min(this.jobs[0]?.due ?? NEVER, this.#state.deadlineMin + GRACE_MS);
    const lists = [...this.calls].map(([name, calls]) => {
      const [ids, length] = [calls.keys(), Math.min(calls.size, LISTED_MAX)];
      return [name, Array.from({ length }, () => ids.next().value)];
    });
    return { calls: Object.fromEntries(lists), wake: wake < NEVER ? wake : undefined };
  }

  /** A Byzantine replica can repeat a fetch, so it must change nothing.
   * @type {(destination: string, id: string, call: Call, to: ServerResponse) => Promise<void>} */
  async #fetch(destination, id, call, response) {
    const headers = { ...call.headers };
    // A call with a deadline ends in any case, so it can wait for new credentials.
    if (call.deadline) headers["call-retry"] = "401, 407";
    response.writeHead(200, headers).end(call.body);
  }

  #nextSeed(/** @type {unknown[]} */ ...parts) {
    if (!this.#scope) return drawSeed();
    // Only equal ones count. Otherwise a customer could get another's key in the second run.
    const digest = derive(this.#scope.seed, ...parts);
    const count = (this.#scope.made.get(digest) ?? 0) + 1;
    this.#scope.made.set(digest, count);
    return derive(digest, count);
  }

  /** @type {(of: { seed?: string, start?: number }, handler: () => unknown) => Promise<boolean>} */
  async #handle({ seed = drawSeed(), start }, handler) {
    this.#scope = { seed, start, made: new Map() };
    const isDone = await succeeds(handler);
    this.#scope = undefined;
    return isDone;
  }

  #noteDeadline(deadline = NEVER) {
    this.#state.deadlineMin = Math.min(this.#state.deadlineMin, deadline);
  }

  #insert(/** @type {Job} */ job) {
    this.jobs.splice(this.jobs.findLastIndex((other) => compareJobs(other, job) < 0) + 1, 0, job);
  }

  #remove(/** @type {Job} */ job) {
    const position = this.jobs.indexOf(job);
    if (position >= 0) this.jobs.splice(position, 1);
  }

  /** Completes the calls and jobs of release 0.5. That needs a request's agreed time. */
  #migrate(/** @type {number} */ now) {
    const calls = [...this.calls.values()].flatMap((waiting) => [...waiting.values()]);
    let base;
    for (const [position, call] of calls.filter(({ seed }) => !seed).entries()) {
      base ??= drawSeed();
      Object.assign(call, { seed: base + position, created: now, deadline: now + DEADLINE_MS });
      this.#noteDeadline(call.deadline);
    }
    for (const job of this.jobs.filter(({ seed }) => !seed)) {
      base ??= drawSeed();
      Object.assign(job, { seed: `${base} job ${job.number}`, start: Math.max(job.due, now) });
    }
    this.#isMigrated = true;
  }

  #expire(/** @type {number} */ now) {
    const hasCalls = [...this.calls.values()].some((calls) => calls.size > 0);
    if (hasCalls && now < this.#state.deadlineMin + GRACE_MS) return;
    this.#state.deadlineMin = NEVER;
    let count = 0;
    for (const [destination, calls] of this.calls) {
      for (const [id, { context, seed, deadline = NEVER }] of calls) {
        if (deadline <= now - GRACE_MS && count < EXPIRED_MAX) {
          this.#insert({ due: now, context, number: this.#state.jobCount++, seed, destination });
          calls.delete(id);
          count += 1;
        } else {
          this.#noteDeadline(deadline);
        }
      }
    }
  }

  async #run(/** @type {number} */ number) {
    const job = this.jobs.find((other) => other.number === number);
    if (!job) return;
    const { destination, context } = job;
    const result = { vouched: "expired", responses: [{ status: 0, body: null }] };
    this.#remove(job);
    const isDone = await this.#handle(job, () =>
      (destination ? this.onResult[destination](context, result) : this.onTimer(context)));
    if (!isDone) this.#insert({ ...job, due: Date.now() + RETRY_MS });
  }
}

function compareJobs(/** @type {Job} */ a, /** @type {Job} */ b) {
  return a.due - b.due || a.number - b.number;
}

function drawSeed() {
  return randomBytes(16).toString("hex");
}

/** A change to this function or its inputs would repeat calls under new IDs. */
function derive(/** @type {string} */ seed, /** @type {unknown[]} */ ...parts) {
  return createHmac("sha256", seed).update(JSON.stringify(parts)).digest("hex");
}

async function succeeds(/** @type {() => unknown} */ handler) {
  try {
    await handler();
    return true;
  } catch (error) {
    console.error(error);
    return false;
  }
}

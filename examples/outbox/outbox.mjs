// An outbox and timers for node:http. See docs/tasks/outside-calls.md.
//
// Import it as `quorate-client/outbox`, or copy this file. It must be part of the program's
// version. Save the outbox as JSON with the rest of your state. A handler that throws runs again
// later. Its calls and jobs are removed, but it must throw before it changes your own state.
// A context is stored as JSON, so each handler gets a copy.

import { isUtf8 } from "node:buffer";
import { createHmac, randomBytes } from "node:crypto";
import { json } from "node:stream/consumers";

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @typedef {{ vouched: string, responses: { status: number, body: string | null }[] }} Result */
/** @typedef {Record<string, string>} HeaderMap */
/** @typedef {(id: string, body: Buffer, context: any) => HeaderMap | Promise<HeaderMap>} OnFetch */
/**
 * @typedef {object} CallOptions
 * @property {string} [key] It fixes the ID, and works only once.
 * @property {number | null} [deadlineMs] It is 23 hours by default. `null` retries without end.
 * @property {string} [contentType]
 * @property {HeaderMap} [headers]
 * @property {number[]} [final] These statuses are results too.
 * @property {number[]} [retry] These statuses are never results. It needs a deadline.
 * @property {boolean} [quoteKey] The `Idempotency-Key` is sent in quotes.
 */
/**
 * @typedef {object} Call Release 0.5 writes only the first three members.
 * @property {HeaderMap} headers
 * @property {string} [body]
 * @property {unknown} context
 * @property {{ headers: HeaderMap, base64: string }} [binary]
 * @property {string} [seed]
 * @property {number} [created]
 * @property {number} [deadline]
 * @property {number} [turns] How often it was listed beside the oldest calls.
 */
/**
 * @typedef {object} Job Release 0.5 writes only the first two members.
 * @property {number} due
 * @property {unknown} context
 * @property {number} number
 * @property {string} [seed]
 * @property {number} [start] The deadlines of its calls count from this time.
 * @property {number} [tries]
 * @property {string} [destination] The job reports an expired call to this destination.
 */

// Receivers may forget a key after 24 hours. The grace period is for results that are under way.
const [DEADLINE_MS, GRACE_MS, EXPIRED_MAX] = [23 * 3_600_000, 60_000, 256];
// A call stays listed while four replicas have their turns of 45 s.
const [OLDEST_MAX, OTHERS_MAX, STUCK_MS, TURN_MS] = [64, 64, 15_000, 180_000];
const [TAKEN_MAX, PAUSE_MS_MIN, PAUSE_MS_MAX] = [16, 10_000, 3_600_000];
const WINDOW_MS_MAX = 60_000;
// Replicas refuse a call with one of these headers.
const RESERVED = new RegExp(`^(${[
  "accept-encoding|access-control-request-.*|baggage|call-proof|cdn-loop|client-ip|connection",
  "content-digest|content-encoding|content-length|content-range|content-type|date|expect",
  "forwarded|front-end-https|host|http2-settings|idempotency-key|keep-alive|proxy|proxy-.*",
  "quorate-.*|signature|signature-input|te|traceparent|tracestate|trailer|transfer-encoding",
  "true-client-ip|upgrade|via|x-client-ip|x-cluster-client-ip|x-forwarded-.*|x-host",
  "x-original-host|x-original-url|x-real-ip|x-rewrite-url|x-scheme|x-url-scheme",
].join("|")})$`, "i");
const NEVER = Number.MAX_SAFE_INTEGER;
const ROUTE = /^\/\.well-known\/quorate\/outbox(?:\/([\w-]+)\/([\w-]+))?(?:\?|$)/;

/** A call with this destination and key waits, or has ended. */
export class KeyUsed extends Error {
  name = "KeyUsed";
}

export class Outbox {
  #state = {
    secret: drawSeed(),
    jobCount: 0,
    /** No call has an earlier deadline, so most polls need not look at them all. */
    deadlineMin: NEVER,
    /** @type {Record<string, { id: string, end: number }[]>} */
    turns: {},
    /** What a poll leaves for the next one. */
    schedule: {
      taken: /** @type {number[]} */ ([]),
      polled: 0, windowMs: 0, hasMissed: false, wasRetry: false,
    },
  };
  /** The running handler. If it runs again after a recovery, it derives the same IDs.
   * @type {{ seed: string, start?: number, made: Map<string, number>, undo: (() => void)[] }
   *   | undefined} */
  #scope;
  /** The IDs of all calls that have had a key.
   * @type {Set<string>} */
  #keyed;
  #isMigrated = false;
  #windowMsMin;

  /**
   * @param {Record<string, (context: any, result: Result) => unknown>} onResult by destination
   * @param {(context: any) => unknown} onTimer
   * @param {{ calls: any[], jobs: any[] }} saved
   * @param {object} options
   * @param {number} [options.windowMs] Keep it below the cluster's call timeout.
   * @param {Record<string, OnFetch>} [options.onFetch] It adds headers, and must change nothing.
   */
  constructor(onResult, onTimer, saved = { calls: [], jobs: [] }, options = {}) {
    this.onResult = onResult;
    this.onTimer = onTimer;
    this.onFetch = options.onFetch ?? {};
    this.#windowMsMin = options.windowMs ?? 4000;
    /** @type {Map<string, Map<string, Call>>} */
    this.calls = new Map(saved.calls.map(([name, calls]) => [name, new Map(calls)]));
    const { state, expired = [], keyed = [] } = saved.jobs.find((job) => job.state) ?? {};
    Object.assign(this.#state, state);
    this.#keyed = new Set(keyed);
    /** @type {Job[]} */
    this.jobs = [...saved.jobs.filter((job) => !job.state), ...expired];
    for (const job of this.jobs) job.number ??= this.#state.jobCount++;
    this.jobs.sort(compareJobs);
  }

  toJSON() {
    // After a rollback, release 0.5 saves only calls and jobs. So a job that is never due holds
    // the rest, including the jobs that are not for `onTimer`.
    const expired = this.jobs.filter((job) => job.destination);
    const rest = { due: NEVER, state: this.#state, expired, keyed: [...this.#keyed] };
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
   *   Bytes are sent as they are, and so is a string with a `contentType`.
   * @param {unknown} context
   * @param {CallOptions} options
   */
  call(destination, line, body, context, options = {}) {
    const { key, deadlineMs = DEADLINE_MS, final = [], retry = [] } = options;
    if (!this.onResult[destination]) {
      throw new RangeError(`no function takes the results of ${destination}`);
    }
    if (key !== undefined && !(typeof key === "string" && key)) {
      throw new RangeError("a key must be a string that is not empty");
    }
    if (deadlineMs !== null && !(Number.isFinite(deadlineMs) && deadlineMs > 0)) {
      throw new RangeError("a deadline must be a positive number, or null");
    }
    if (retry.some((status) => deadlineMs === null || final.includes(status))) {
      throw new RangeError("a retried status needs a deadline, and cannot be final");
    }
    const message = encodeMessage(line, body, options);
    context = copy(context);
    const seed = key
      ? derive(this.#state.secret, destination, key)
      : this.#nextSeed("call", destination, message);
    const id = derive(seed, "id").slice(0, 32);
    const calls = this.calls.get(destination) ?? new Map();
    if (this.#keyed.has(id)) {
      throw new KeyUsed(`a call to ${destination} has already used this key`);
    }
    if (calls.has(id)) return id;
    const created = Date.now();
    const deadline = deadlineMs === null ? undefined : (this.#scope?.start ?? created) + deadlineMs;
    this.#noteDeadline(deadline);
    this.calls.set(destination, calls.set(id, { context, seed, created, deadline, ...message }));
    if (key) this.#keyed.add(id);
    this.#scope?.undo.push(() => {
      calls.delete(id);
      this.#keyed.delete(id);
    });
    return id;
  }

  /** Runs `onTimer(context)` at that time in Unix milliseconds, or later. */
  at(/** @type {number} */ due, /** @type {unknown} */ context) {
    if (!Number.isFinite(Number(due))) throw new RangeError("a job's time must be a finite number");
    context = copy(context);
    const [seed, start] = [this.#nextSeed("job", context), Math.max(due, Date.now())];
    const job = { due: Number(due), context, number: this.#state.jobCount++, seed, start };
    this.#insert(job);
    this.#scope?.undo.push(() => this.#remove(job));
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
      const context = copy(call.context);
      const isDone = await this.#handle({ seed: call.seed }, async () =>
        this.onResult[destination](context, /** @type {Result} */ (await json(request))));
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
    const again = await this.#advanceJobs(now);
    let wake = Math.min(this.jobs[0]?.due ?? NEVER, this.#state.deadlineMin + GRACE_MS);
    const calls = /** @type {Record<string, string[]>} */ ({});
    for (const [destination, waiting] of this.calls) {
      const { ids, changesAt } = this.#list(destination, waiting, now);
      calls[destination] = ids;
      wake = Math.min(wake, changesAt);
    }
    return again ? { calls, wake: 0, again } : { calls, wake: wake < NEVER ? wake : undefined };
  }

  /** A Byzantine replica can repeat a fetch, so it must change nothing.
   * @type {(destination: string, id: string, call: Call, to: ServerResponse) => Promise<void>} */
  async #fetch(destination, id, call, response) {
    const { "further-retry": further, ...headers } = { ...call.headers, ...call.binary?.headers };
    const body = Buffer.from(call.binary?.base64 ?? call.body ?? "", call.binary && "base64");
    // A call with a deadline ends in any case, so it can wait for new credentials.
    const retried = ["401", "407"].filter((status) => !headers["call-final"]?.includes(status));
    if (further) retried.push(further);
    if (call.deadline && retried.length > 0) headers["call-retry"] = retried.join(", ");
    const computed = await this.onFetch[destination]?.(id, body, copy(call.context));
    Object.assign(headers, callHeaders(computed));
    response.writeHead(200, headers).end(body);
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
    const undo = /** @type {(() => void)[]} */ ([]);
    this.#scope = { seed, start, made: new Map(), undo };
    const isDone = await succeeds(handler);
    this.#scope = undefined;
    if (!isDone) for (const step of undo) step();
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

  /**
   * Runs the jobs that the last poll took, and takes more. Returns whether to poll again.
   *
   * A poll that crashes or times out leaves no trace. So one poll postpones the jobs, and the next
   * one runs them, but only within a window. After that, polls succeed again.
   */
  async #advanceJobs(/** @type {number} */ now) {
    const { schedule } = this.#state;
    const gapMs = now - schedule.polled;
    const windowMs = Math.max(schedule.windowMs, this.#windowMsMin);
    const isMissed = schedule.taken.length > 0 && gapMs > windowMs;
    if (isMissed) {
      // One miss alone may be an outage. Only a run resets this, so an extra poll cannot.
      if (schedule.hasMissed) schedule.windowMs = Math.min(2 * windowMs, WINDOW_MS_MAX);
      schedule.hasMissed = true;
    } else if (schedule.taken.length > 0) {
      const halfMs = Math.floor(schedule.windowMs / 2);
      schedule.windowMs = Math.min(schedule.windowMs, Math.max(halfMs, 2 * gapMs));
      schedule.hasMissed = false;
      for (const number of schedule.taken) await this.#run(number);
    }
    schedule.taken = isMissed ? [] : this.#take(now);
    schedule.polled = now;
    return isMissed || schedule.taken.length > 0;
  }

  /** Takes new jobs, or in turn a single one that has had a try and may fail again. */
  #take(/** @type {number} */ now) {
    const { schedule } = this.#state;
    const [fresh, tried] = /** @type {Job[][]} */ ([[], []]);
    for (const job of this.jobs) {
      if (job.due > now) break;
      if (!job.tries && fresh.length < TAKEN_MAX) fresh.push(job);
      if (job.tries && tried.length === 0) tried.push(job);
    }
    schedule.wasRetry = tried.length > 0 && !(fresh.length > 0 && schedule.wasRetry);
    const taken = schedule.wasRetry ? tried : fresh;
    for (const job of taken) {
      const { tries = 0 } = job;
      const due = now + Math.min(PAUSE_MS_MIN * 2 ** tries, PAUSE_MS_MAX);
      this.#remove(job);
      this.#insert({ ...job, due, tries: tries + 1 });
    }
    return taken.map((job) => job.number);
  }

  async #run(/** @type {number} */ number) {
    const job = this.jobs.find((other) => other.number === number);
    if (!job) return;
    const [destination, context] = [job.destination, copy(job.context)];
    const result = { vouched: "expired", responses: [{ status: 0, body: null }] };
    this.#remove(job);
    const isDone = await this.#handle(job, () =>
      (destination ? this.onResult[destination](context, result) : this.onTimer(context)));
    if (!isDone) this.#insert(job);
  }

  /** Returns the IDs to deliver, and when that list changes without a request.
   * @param {string} destination
   * @param {Map<string, Call>} calls
   * @param {number} now */
  #list(destination, calls, now) {
    const oldest = /** @type {string[]} */ ([]);
    for (const id of calls.keys()) {
      if (oldest.length === OLDEST_MAX) break;
      oldest.push(id);
    }
    if (calls.size <= OLDEST_MAX) return { ids: oldest, changesAt: NEVER };
    const stuckAt = (calls.get(oldest[0])?.created ?? now) + STUCK_MS;
    let turns = this.#state.turns[destination] ?? [];
    if (turns.length > 0) {
      const listed = new Set(oldest);
      turns = turns.filter(({ id, end }) => now < end && calls.has(id) && !listed.has(id));
    }
    const ids = [...oldest, ...turns.map(({ id }) => id)];
    if (stuckAt <= now) {
      // The oldest calls may never end, so the others take turns beside them.
      for (const { id, call } of leastListed(calls, new Set(ids), OTHERS_MAX - turns.length)) {
        call.turns = (call.turns ?? 0) + 1;
        turns.push({ id, end: now + TURN_MS });
        ids.push(id);
      }
    }
    this.#state.turns[destination] = turns;
    const times = [stuckAt, ...turns.map(({ end }) => end)];
    return { ids, changesAt: Math.min(...times.filter((time) => time > now)) };
  }
}

/** @param {Map<string, Call>} calls
 * @param {Set<string>} listed
 * @param {number} count */
function leastListed(calls, listed, count) {
  const candidates = [];
  let neverListed = 0;
  for (const [id, call] of calls) {
    if (neverListed === count) break;
    if (listed.has(id)) continue;
    candidates.push({ id, call });
    if (!call.turns) neverListed += 1;
  }
  return candidates.sort((a, b) => (a.call.turns ?? 0) - (b.call.turns ?? 0)).slice(0, count);
}

function compareJobs(/** @type {Job} */ a, /** @type {Job} */ b) {
  return a.due - b.due || a.number - b.number;
}

/** Returns a context as it would be after the state was saved and loaded. */
function copy(/** @type {unknown} */ context) {
  return JSON.parse(JSON.stringify({ context })).context;
}

function drawSeed() {
  return randomBytes(16).toString("hex");
}

/** A change to this function or its inputs would repeat calls under new IDs. */
function derive(/** @type {string} */ seed, /** @type {unknown[]} */ ...parts) {
  return createHmac("sha256", seed).update(JSON.stringify(parts)).digest("hex");
}

/** @type {(line: string, body: unknown, options: CallOptions) => Omit<Call, "context">} */
function encodeMessage(line, body, options) {
  const { contentType, headers: further, final = [], retry = [], quoteKey } = options;
  if (![...final, ...retry].every((it) => Number.isInteger(it) && it >= 200 && it < 600)) {
    throw new RangeError("a status must be from 200 to 599");
  }
  const isBytes = body instanceof Uint8Array || body instanceof ArrayBuffer;
  const type = contentType ?? (isBytes ? "application/octet-stream" : "application/json");
  /** @type {HeaderMap} */
  const headers = { call: line, "content-type": type, ...callHeaders(further) };
  if (final.length > 0) headers["call-final"] = final.toSorted().join(", ");
  // Replicas ignore this name. After a rollback, no deadline would end the retries.
  if (retry.length > 0) headers["further-retry"] = retry.toSorted().join(", ");
  if (quoteKey) headers["call-key"] = "quoted";
  if (typeof body === "string" && contentType) return { headers, body };
  if (!isBytes) return { headers, body: JSON.stringify(body) };
  const bytes = Buffer.from(new Uint8Array(body));
  if (isUtf8(bytes)) return { headers, body: bytes.toString() };
  // Release 0.5 cannot send these bytes. Without headers, the call stays unsent after a rollback.
  return { headers: {}, binary: { headers, base64: bytes.toString("base64") } };
}

function callHeaders(/** @type {HeaderMap} */ headers = {}) {
  const prefixed = /** @type {HeaderMap} */ ({});
  for (const [name, value] of Object.entries(headers).sort()) {
    const isReserved = RESERVED.test(name);
    // A replica would drop any other value, and send the call without it.
    const isPrintable = typeof value === "string" && /^[ -~]*$/.test(value);
    if (isReserved || !isPrintable || !/^[A-Za-z][A-Za-z0-9-]*$/.test(name)) {
      throw new RangeError(`the header ${name} is reserved, or is not printable ASCII`);
    }
    prefixed[`call-header-${name.toLowerCase()}`] = value;
  }
  return prefixed;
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

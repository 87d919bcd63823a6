// An outbox and timers for node:http. Copy this file. See docs/tasks/outside-calls.md.
//
// Save the outbox as JSON with the rest of your state. A handler that throws runs again later, so
// it must throw before it changes anything.

import { randomBytes } from "node:crypto";
import { json } from "node:stream/consumers";

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @typedef {{ vouched: string, responses: { status: number, body: string | null }[] }} Result */
/** @typedef {{ headers: Record<string, string>, body?: string, context: unknown }} Call */
/** @typedef {{ due: number, context: unknown }} Job */

const [LISTED_MAX, JOBS_MAX, RETRY_MS] = [64, 256, 60_000];
const ROUTE = /^\/\.well-known\/quorate\/outbox(?:\/([\w-]+)\/([\w-]+))?(?:\?|$)/;

export class Outbox {
  /**
   * @param {Record<string, (context: any, result: Result) => unknown>} onResult by destination
   * @param {(context: any) => unknown} onTimer
   * @param {{ calls: [string, [string, Call][]][], jobs: Job[] }} saved
   */
  constructor(onResult, onTimer, saved = { calls: [], jobs: [] }) {
    this.onResult = onResult;
    this.onTimer = onTimer;
    this.calls = new Map(saved.calls.map(([name, calls]) => [name, new Map(calls)]));
    this.jobs = saved.jobs;
  }

  toJSON() {
    return { calls: [...this.calls].map(([name, calls]) => [name, [...calls]]), jobs: this.jobs };
  }

  /** Queues a call like `POST /charges`. Its body is JSON, or empty for undefined.
   * @type {(destination: string, line: string, body: unknown, context: unknown) => void} */
  call(destination, line, body, context) {
    const headers = { call: line, "content-type": "application/json" };
    const calls = this.calls.get(destination) ?? new Map();
    calls.set(randomBytes(16).toString("hex"), { headers, body: JSON.stringify(body), context });
    this.calls.set(destination, calls);
  }

  /** Runs `onTimer(context)` at that time in Unix milliseconds, or later. */
  at(/** @type {number} */ due, /** @type {unknown} */ context) {
    this.jobs.splice(this.jobs.findLastIndex((it) => it.due <= due) + 1, 0, { due, context });
  }

  /** Returns whether it has answered the request. Call it before any login or CSRF check. */
  async serve(/** @type {IncomingMessage} */ request, /** @type {ServerResponse} */ response) {
    const [route, destination, id] = ROUTE.exec(request.url ?? "") ?? [];
    if (!route) return false;
    // By its ID alone, a result of a less trusted destination could settle the call.
    const call = this.calls.get(destination)?.get(id);
    if (request.method === "POST" && !id) {
      response.end(JSON.stringify(await this.#poll()));
    } else if (request.method === "GET" && call) {
      response.writeHead(200, call.headers).end(call.body);
    } else if (request.method === "PUT" && call) {
      const isDone = await succeeds(async () =>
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
    const dueCount = this.jobs.slice(0, JOBS_MAX).filter((it) => it.due <= now).length;
    for (const { context } of this.jobs.splice(0, dueCount)) {
      if (!(await succeeds(() => this.onTimer(context)))) this.at(now + RETRY_MS, context);
    }
    const lists = [...this.calls].map(([name, calls]) => {
      const [ids, length] = [calls.keys(), Math.min(calls.size, LISTED_MAX)];
      return [name, Array.from({ length }, () => ids.next().value)];
    });
    return { calls: Object.fromEntries(lists), wake: this.jobs[0]?.due };
  }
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

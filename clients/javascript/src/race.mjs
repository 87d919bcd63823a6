// Runs attempts at several servers at the same time, so that none can hold up the others.

import { TIMER_MS_MAX, isFault } from "./transport.mjs";

/** @import { Fault, Sending } from "../types/internal.mjs" */

/**
 * Has at most one attempt per server. Its state changes only during `start` and `wait`.
 *
 * @template T
 */
export class Race {
  /** @type {Map<string, AbortController>} */
  running = new Map();
  /** When an attempt last started or received much data. */
  progressAt = performance.now();
  /** @type {{ server: string, result: Promise<T> }[]} */
  #ended = [];
  #wake = () => {};
  #onAbort = () => this.close();
  #sending;
  #onEnd;

  /**
   * @param {Sending} sending
   * @param {(server: string, result: T | Fault) => void} onEnd
   */
  constructor(sending, onEnd) {
    this.#sending = sending;
    this.#onEnd = onEnd;
    sending.signal?.addEventListener("abort", this.#onAbort);
  }

  /**
   * @param {string} server
   * @param {(sending: Sending) => Promise<T>} attempt
   */
  start(server, attempt) {
    this.#sending.signal?.throwIfAborted();
    const abort = new AbortController();
    const onProgress = () => void (this.progressAt = performance.now());
    onProgress();
    this.running.set(server, abort);
    const result = attempt({ ...this.#sending, signal: abort.signal, onProgress });
    const end = () => {
      this.#ended.push({ server, result });
      this.#wake();
    };
    result.then(end, end);
  }

  /**
   * Waits for the end of any attempt. Returns false if the time comes first.
   *
   * @param {number} until
   */
  async wait(until) {
    const { signal } = this.#sending;
    while (this.#ended.length === 0 && !signal?.aborted && performance.now() < until) {
      const ms = Math.max(0, Math.min(until - performance.now(), TIMER_MS_MAX));
      const timer = setTimeout(() => this.#wake(), ms);
      await new Promise((resolve) => (this.#wake = () => resolve(undefined)));
      clearTimeout(timer);
    }
    signal?.throwIfAborted();
    const ended = this.#ended.shift();
    if (ended === undefined) return false;
    this.running.delete(ended.server);
    const result = ended.result.catch((error) => (isFault(error) ? error : Promise.reject(error)));
    this.#onEnd(ended.server, await result);
    return true;
  }

  /** Aborts the attempts that are still running. */
  close() {
    const { signal } = this.#sending;
    signal?.removeEventListener("abort", this.#onAbort);
    for (const abort of this.running.values()) abort.abort(signal?.reason);
    this.#wake();
  }
}

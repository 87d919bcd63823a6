// Tells the caller, in every error, whether its request may have been executed, and with which key.

import { headerOf } from "./transport.mjs";

/** @import { Fields } from "../types/index.mjs" */

/**
 * Calls can share an error, such as the reason of a signal. This has the last call of each.
 *
 * @type {WeakMap<object, Outcome>}
 */
const reported = new WeakMap();

/** What one call has sent so far, including its redirects and polls. */
export class Outcome {
  /** @type {string | undefined} */
  key;
  isWrite = false;
  /** The number of attempts that may have reached a server. */
  deliveries = 0;

  /**
   * Records a request. The caller would repeat the first one, and so needs the first key.
   *
   * @param {{ method: string, fields: Fields }} request
   */
  record(request) {
    this.key ??= headerOf(request, "idempotency-key") || undefined;
    this.isWrite ||= !["GET", "HEAD"].includes(request.method);
  }

  get mayHaveWritten() {
    return this.isWrite && this.deliveries > 0;
  }
}

/**
 * Runs a call, and adds its outcome to any error.
 *
 * @type {<T>(call: (outcome: Outcome) => Promise<T>, outcome?: Outcome) => Promise<T>}
 */
export async function reporting(call, outcome = new Outcome()) {
  try {
    return await call(outcome);
  } catch (error) {
    throw Object.isExtensible(error) ? withOutcome(error, outcome) : error;
  }
}

/** @type {(error: any, outcome: Outcome) => unknown} */
function withOutcome(error, outcome) {
  const other = reported.get(error) ?? outcome;
  const isShared = other !== outcome;
  if (isShared && (other.mayHaveWritten || outcome.mayHaveWritten)) {
    // A write needs its own key, and no other request may be repeated under that one.
    return withOutcome(copyOf(error), outcome);
  }
  reported.set(error, outcome);
  const mayHaveExecuted = outcome.deliveries > 0 || (isShared && error.mayHaveExecuted);
  // The key is not enumerable, because it must stay out of logs.
  return Object.defineProperties(error, {
    idempotencyKey: { value: isShared ? undefined : outcome.key, configurable: true },
    mayHaveExecuted: { value: mayHaveExecuted, configurable: true, enumerable: true },
  });
}

/** @param {object} error */
function copyOf(error) {
  if (error instanceof DOMException) return new DOMException(error.message, error.name);
  const blank = error instanceof Error ? new Error() : {};
  Object.setPrototypeOf(blank, Object.getPrototypeOf(error));
  return Object.defineProperties(blank, Object.getOwnPropertyDescriptors(error));
}

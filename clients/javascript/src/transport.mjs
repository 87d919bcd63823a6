// Sends a request once, within limits of time and size, and verifies nothing. The errors have the
// codes of the Rust client.

import { NotVerified, steps } from "./verify.mjs";

/** @import { Fields, ReceivedResponse, SentRequest } from "../types/index.mjs" */
/** @import { Attempt, Fault, Sending } from "../types/internal.mjs" */

const MS_PER_MEBIBYTE = 2000;
const PROGRESS_BYTES = 1 << 17;
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** A gateway, a sequencer or a proxy refused the request. The refusal has no proof. */
export class Refused extends Error {
  /**
   * @param {number} status
   * @param {string} code
   * @param {string} detail
   */
  constructor(status, code, detail, retryAfter = 0) {
    super(detail);
    this.name = "Refused";
    this.status = status;
    this.code = code;
    this.retryAfter = retryAfter;
  }
}

/** Code that handles the failures of `fetch` expects a `TypeError`. */
class FetchError extends TypeError {
  /**
   * @param {string} code
   * @param {string} message
   * @param {unknown} [cause]
   */
  constructor(code, message, cause) {
    super(message, cause === undefined ? {} : { cause });
    this.code = code;
  }
}

/** No complete response arrived. */
export class NoResponse extends FetchError {
  name = "NoResponse";
}

/** The request, the key or a gateway's URL is invalid. */
export class Unsendable extends FetchError {
  name = "Unsendable";
}

/** @type {(error: unknown) => error is Fault} */
export const isFault = (error) =>
  error instanceof NotVerified || error instanceof Refused || error instanceof NoResponse;

/**
 * Returns whether an attempt with this error cannot have reached its server. Node has the same
 * errors for invalid TLS during and after the handshake, so `tls-handshake` does not count.
 *
 * @param {unknown} error
 */
export const wasUnsent = (error) =>
  error instanceof NoResponse && ["connect", "tls-untrusted"].includes(error.code);

/**
 * Sends the request once, and returns the unverified response.
 *
 * @param {Sending} sending
 * @param {Attempt} attempt
 * @returns {Promise<ReceivedResponse>}
 */
export async function ask(sending, attempt) {
  const { server, request: { method, path, query, fields, body } } = attempt;
  const { fetch, signal, bytesMax } = sending;
  signal?.throwIfAborted();
  const abort = new AbortController();
  const stop = () => abort.abort(signal?.reason);
  signal?.addEventListener("abort", stop);
  const timer = startTimer(sending, attempt, () =>
    abort.abort(new NoResponse("timed-out", `${server} did not respond in time`)));
  try {
    const fetched = await fetch(`${server}${path}${query === "?" ? "" : query}`, {
      referrerPolicy: "no-referrer", // A page cannot know which `Referer` the browser would send.
      ...sending.init,
      method,
      headers: fields,
      body: body.length > 0 ? /** @type {BodyInit} */ (body) : undefined,
      credentials: "omit", // The same holds for its cookies.
      redirect: "manual", // A redirect is a response with its own proof.
      cache: "no-store",
      signal: abort.signal,
    });
    if (fetched.type === "opaqueredirect") {
      throw new NotVerified("redirect-hidden", "the response is a redirect, which browsers hide");
    }
    timer.extend(0);
    let reported = 0;
    const bytes = await readAll(fetched.body, bytesMax, abort.signal, (length) => {
      timer.extend(length);
      if (length < reported + PROGRESS_BYTES) return;
      reported = length;
      sending.onProgress?.();
    });
    if (bytes === undefined) {
      throw new NoResponse("answer-too-large", `the response has more than ${bytesMax} bytes`);
    }
    // The platform has already decoded the body, and the proof covers the decoded bytes.
    const received = [...fetched.headers].filter(([name]) => name !== "content-encoding");
    return { status: fetched.status, fields: received, body: bytes };
  } catch (error) {
    abort.signal.throwIfAborted();
    throw error instanceof NotVerified || error instanceof NoResponse
      ? error : networkError(server, error);
  } finally {
    timer.cancel();
    signal?.removeEventListener("abort", stop);
  }
}

/**
 * Returns when an attempt times out. Its time grows with the amount of data, but a slow server
 * leaves half of the remaining time to the others.
 *
 * @param {Sending} sending
 * @param {Attempt} attempt
 * @param {number} start
 * @param {number} [received] The bytes of the body so far, once the headers have arrived.
 */
export function deadlineOf(sending, { request, rivals, deadline = Infinity }, start, received) {
  const [{ attemptMs }, latest] = [sending, Math.min(sending.deadline, deadline)];
  // The only server may take all the time for its body, because a retry would be no faster.
  if (rivals <= 0 && received !== undefined) return latest;
  const shareMs = rivals > 0 ? Math.max(attemptMs, (sending.deadline - start) / 2) : Infinity;
  const extraMs = MS_PER_MEBIBYTE * ((request.body.length >> 20) + ((received ?? 0) >> 20));
  return Math.min(start + Math.min(attemptMs + extraMs, shareMs), latest);
}

/**
 * @param {Sending} sending
 * @param {Attempt} attempt
 * @param {() => void} expire
 */
function startTimer(sending, attempt, expire) {
  const start = performance.now();
  const expireAt = (/** @type {number} */ time) =>
    setTimeout(expire, Math.max(0, Math.min(time - performance.now(), TIMER_MS_MAX)));
  let timer = expireAt(deadlineOf(sending, attempt, start));
  return {
    cancel: () => clearTimeout(timer),
    extend(/** @type {number} */ received) {
      clearTimeout(timer);
      timer = expireAt(deadlineOf(sending, attempt, start, received));
    },
  };
}

/**
 * Reads a stream. Returns undefined as soon as it has more than `bytesMax` bytes.
 *
 * @param {ReadableStream<Uint8Array> | null} stream
 * @param {number} bytesMax
 * @param {AbortSignal} signal
 * @param {(received: number) => void} [onProgress]
 */
export async function readAll(stream, bytesMax, signal, onProgress) {
  if (stream === null) return new Uint8Array();
  const reader = stream.getReader();
  const cancel = () => void reader.cancel(signal.reason).catch(() => {});
  signal.addEventListener("abort", cancel);
  // One growing buffer bounds the memory, also if every chunk has a single byte.
  let [buffer, length] = [new Uint8Array(), 0];
  try {
    for (;;) {
      signal.throwIfAborted();
      const { done, value: chunk } = await reader.read();
      signal.throwIfAborted();
      if (done) return buffer.slice(0, length);
      if (!ArrayBuffer.isView(chunk)) {
        throw new Unsendable("request-unwritable", "a body's chunks must be bytes");
      }
      const value = new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.byteLength);
      if (length + value.length > bytesMax) return undefined;
      if (length + value.length > buffer.length) {
        const larger = new Uint8Array(Math.min(2 * (length + value.length), bytesMax));
        larger.set(buffer);
        buffer = larger;
      }
      buffer.set(value, length);
      length += value.length;
      onProgress?.(length);
    }
  } finally {
    signal.removeEventListener("abort", cancel);
    cancel();
  }
}

/** Node's codes of network errors, with ours. Browsers hide the cause. */
const CAUSES = /** @type {const} */ ([
  [/^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/, "connect"],
  [/^ERR_SSL_.*(DECRYPTION|BAD_RECORD)/, "connection-broken"],
  [/^ERR_SSL_/, "tls-handshake"],
  [/CERT|^UNABLE_TO_/, "tls-untrusted"],
  [/^ERR_TLS_/, "tls-handshake"],
  [/^UND_ERR_HEADERS_OVERFLOW$/, "answer-too-large"],
  [/^UND_ERR_(HEADERS|BODY)_TIMEOUT$/, "timed-out"],
]);

/** @type {(server: string, error: any) => NoResponse} */
function networkError(server, error) {
  const cause = error?.cause ?? error;
  const known = CAUSES.find(([pattern]) => pattern.test(cause?.code ?? ""))?.[1];
  const code = known ?? (cause?.syscall === "connect" ? "connect" : "connection-broken");
  return new NoResponse(code, `${server}: ${cause?.message || cause?.code || cause}`, cause);
}

/**
 * Waits, unless the signal aborts first.
 *
 * @type {(ms: number, signal: AbortSignal | undefined) => Promise<void>}
 */
export const sleep = (ms, signal) => new Promise((resolve, reject) => {
  signal?.throwIfAborted();
  const end = () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", end);
    if (signal?.aborted) reject(signal.reason);
    else resolve();
  };
  const timer = setTimeout(end, Math.min(ms, TIMER_MS_MAX));
  signal?.addEventListener("abort", end);
});

/**
 * Returns the request for a public resource of a server, which has no proof of its own.
 *
 * @type {(name: string) => SentRequest}
 */
export const resource = (name) => ({
  method: "GET", path: `/.well-known/quorate/${name}`, query: "?", fields: [],
  body: new Uint8Array(),
});

/**
 * Returns the joined values of a header, or "" if there is none.
 *
 * @type {(message: { fields: Fields }, name: string) => string}
 */
export const headerOf = ({ fields }, name) => steps.valuesOf(fields, name).join(", ");

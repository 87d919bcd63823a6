// Interprets the arguments of `fetch`. Each option takes effect, or is refused.

import { isBrowser, toCall, toRequest, toUrl } from "./request.mjs";
import { Unsendable, readAll } from "./transport.mjs";
import { NotVerified, steps } from "./verify.mjs";

/** The client reads these options itself. It passes any other on to the platform. */
const INTERPRETED = [
  "body", "cache", "credentials", "duplex", "headers", "integrity", "keepalive", "method", "mode",
  "read", "redirect", "referrer", "referrerPolicy", "signal", "window",
];

/**
 * Interprets the arguments as `fetch` does, but resolves a relative URL against a gateway.
 *
 * @param {string | URL | Request} input
 * @param {RequestInit | undefined} init
 * @param {string | undefined} base
 */
export function newRequest(input, init, base = globalThis.location?.href) {
  if (input instanceof Request) return toRequest(input, init ?? {});
  if (Object(input).method !== undefined) {
    // As a string, it would pass for a relative URL.
    refuse("this Request is from another library; pass its URL and options instead");
  }
  return toRequest(toUrl(input, base), init ?? {});
}

/** @param {string} reason */
function refuse(reason) {
  throw new Unsendable("request-unwritable", reason);
}

/**
 * Returns the options for each attempt, including those of one platform, such as `dispatcher`.
 *
 * @param {Request} request
 * @param {RequestInit & { dispatcher?: unknown }} init
 */
export function platformOptions(request, init) {
  const { cache, credentials, keepalive, mode, referrer, referrerPolicy } = request;
  if (cache === "only-if-cached") refuse("`only-if-cached` fails, because there is no cache");
  if (isBrowser()) {
    if (credentials === "include") refuse("a page cannot verify a request with cookies");
    if (mode === "no-cors") refuse("a page cannot verify a request with `no-cors`");
  }
  // Node keeps the dispatcher of a `Request` under a symbol.
  const slot = Object.getOwnPropertySymbols(request).find((it) => it.description === "dispatcher");
  const dispatcher = init.dispatcher ?? (slot && Reflect.get(request, slot));
  const hasReferrer = isBrowser() && (referrer !== "about:client" || referrerPolicy !== "");
  const others = Object.entries({ ...init, dispatcher })
    .filter(([name, value]) => value !== undefined && !INTERPRETED.includes(name));
  return {
    ...Object.fromEntries(others), ...(hasReferrer && { referrer, referrerPolicy }),
    ...(keepalive && { keepalive }), ...(["same-origin", "no-cors"].includes(mode) && { mode }),
  };
}

/**
 * Returns the `Referer` by the Referrer Policy standard, or "" if there is none.
 *
 * @param {Request} request
 */
function refererOf({ url, referrer, referrerPolicy }) {
  if (!/^https?:/.test(referrer ?? "")) return "";
  const [from, to] = [new URL(referrer), new URL(url)];
  const policy = referrerPolicy || "strict-origin-when-cross-origin";
  const isSameOrigin = from.origin === to.origin;
  const isSecure = (/** @type {URL} */ it) =>
    it.protocol === "https:" || /^(127\.[\d.]+|\[::1\]|(.+\.)?localhost)$/.test(it.hostname);
  if (policy === "no-referrer" || (policy === "same-origin" && !isSameOrigin)) return "";
  if (/strict|downgrade/.test(policy) && isSecure(from) && !isSecure(to)) return "";
  const isCut = /^(strict-)?origin$/.test(policy) || (/cross/.test(policy) && !isSameOrigin);
  return from.origin + (isCut ? "/" : from.pathname + from.search);
}

/**
 * Reads the body once, so that every attempt sends the same bytes, such as a form's boundary.
 *
 * @param {Request} request
 * @param {number} bytesMax
 */
export async function readCall(request, bytesMax) {
  const { url, method, headers, signal } = request;
  signal.throwIfAborted();
  // Firefox has no `Request.body`.
  const stream = request.body === undefined ? (await request.blob()).stream() : request.body;
  const body = await readAll(stream, bytesMax, signal);
  if (body === undefined) {
    throw new Unsendable("body-too-large", `the request has more than ${bytesMax} bytes`);
  }
  const call = toCall(url, { method, fields: [...headers], body });
  if (isBrowser()) return call;
  // Node would write these headers itself, and the verifier must know them.
  const referer = headers.has("referer") ? "" : refererOf(request);
  if (referer !== "") call.fields.push(["referer", referer]);
  if (request.mode) call.fields.push(["sec-fetch-mode", request.mode]);
  return call;
}

/**
 * Checks the `integrity` option (Subresource Integrity), in which the strongest hash counts.
 *
 * @param {string} integrity
 * @param {Uint8Array} body
 */
export async function checkIntegrity(integrity, body) {
  const stated = [...integrity.matchAll(/(?:^|\s)sha(256|384|512)-([^\s?]*)/gi)];
  if (stated.length === 0) return;
  const bits = Math.max(...stated.map((match) => Number(match[1])));
  const digest = await steps.subtle().digest(`SHA-${bits}`, /** @type {BufferSource} */ (body));
  const plain = (/** @type {string} */ text) =>
    text.replaceAll("-", "+").replaceAll("_", "/").replace(/={1,2}$/, "");
  if (!stated.some((match) => plain(match[2]) === plain(steps.base64(new Uint8Array(digest))))) {
    throw new NotVerified("content-digest-wrong", "the response does not match `integrity`");
  }
}

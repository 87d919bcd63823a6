// Completes a request, so that the verifier knows exactly what the platform sends.

import { headersToSign } from "./as-sent.mjs";
import { Unsendable, headerOf } from "./transport.mjs";
import { steps } from "./verify.mjs";

/** @import { Fields, Policy, SentRequest } from "../types/index.mjs" */
/** @import { Call, Sending, Signer } from "../types/internal.mjs" */

const INLINE_WITNESSES_MAX = 10;

/** The headers that the platform writes itself, whatever the caller says. */
const PLATFORM_HEADERS = [
  "accept-encoding", "connection", "content-length", "expect", "host", "keep-alive",
  "sec-fetch-mode", "transfer-encoding", "upgrade",
];

/** The headers that `fetch` adds to a request that bypasses the cache. */
const NO_CACHE = { "cache-control": "no-cache", "pragma": "no-cache" };

/** The headers that Node would add. Setting them here lets the verifier check them. */
const NODE_DEFAULTS = {
  ...NO_CACHE, "accept-encoding": "identity", "sec-fetch-mode": "cors", "user-agent": "node",
};

/** Returns whether the platform hides and forbids some headers, as browsers do. */
export const isBrowser = () =>
  !new Request("http://localhost/", { headers: { cookie: "a=b" } }).headers.has("cookie");

/**
 * Returns the request in the form in which `fetch` sends it: with the method in upper case,
 * repeated headers joined, and without the headers that the platform drops.
 *
 * @param {string | URL} url
 * @param {{ method?: string, fields?: Fields, body?: string | Uint8Array }} parts
 * @returns {Call}
 */
export function toCall(url, { method = "GET", fields = [], body }) {
  const bytes = toBytes(body ?? "");
  const init = { method, headers: fields, body: bytes.length > 0 ? new Uint8Array() : undefined };
  const request = toRequest(url, init);
  const kept = [...request.headers].filter(([name]) => !PLATFORM_HEADERS.includes(name));
  if (request.headers.has("content-encoding") || request.headers.has("content-range")) {
    // The verifier would refuse the response only after the request was executed.
    const code = request.headers.has("content-range") ? "content-partial" : "content-coded";
    throw new Unsendable(code, "a request with an encoded or partial body cannot be verified");
  }
  return {
    method: request.method, url: toUrl(request.url), fields: kept, body: bytes,
    isKeyGenerated: !request.headers.has("idempotency-key"),
  };
}

/** @param {unknown} body */
function toBytes(body) {
  if (typeof body === "string") return steps.utf8Bytes(body);
  if (body instanceof Uint8Array) return body;
  if (body instanceof ArrayBuffer) return new Uint8Array(body);
  if (!ArrayBuffer.isView(body)) {
    throw new Unsendable("request-unwritable", "a body other than text or bytes needs createFetch");
  }
  return new Uint8Array(body.buffer, body.byteOffset, body.byteLength);
}

/**
 * An invalid method or header fails here, and not as a network error that is retried.
 *
 * @type {(input: string | URL | Request, init: RequestInit) => Request}
 */
export function toRequest(input, init) {
  try {
    return new Request(input, init);
  } catch (error) {
    throw new Unsendable("request-unwritable", /** @type {Error} */ (error).message);
  }
}

/** @type {(url: string | URL, base?: string | URL) => URL} */
export function toUrl(url, base) {
  let parsed;
  try {
    parsed = new URL(url, base);
  } catch {
    throw new Unsendable("url-authority", `\`${url}\` has no valid host and port`);
  }
  if (["http:", "https:"].includes(parsed.protocol)) return parsed;
  throw new Unsendable("url-scheme", `\`${url}\` is neither an http:// nor an https:// URL`);
}

/**
 * Front ends refuse a large quorum's proof as a header, but a link names no group.
 *
 * @param {Policy} policy
 */
export async function prefersInline(policy) {
  const [{ group = "", names }] = (await steps.toPolicy(policy)).parts;
  const hasSeveralGroups = /^g[01]/.test(group);
  const witnesses = [...names.values()].filter((it) => "key" in it);
  return hasSeveralGroups || witnesses.length <= INLINE_WITNESSES_MAX;
}

/**
 * Adds an idempotency key, so that no older response can match, and the headers that the platform
 * would otherwise choose.
 *
 * @param {Call} call
 * @param {boolean} waitsForFinal
 * @param {boolean} asksForInline
 * @returns {SentRequest}
 */
export function prepare({ method, url, fields, body }, waitsForFinal, asksForInline = true) {
  steps.subtle(); // Without WebCrypto, the request would be executed but never verified.
  const preferences = [headerOf({ fields }, "prefer")].filter((value) => value !== "");
  if (asksForInline && !/proof\s*=/i.test(preferences.join())) preferences.push("proof=inline");
  // A front end may drop either form.
  if (waitsForFinal) preferences.push("proof=final, wait=final");
  const headers = {
    "accept": "*/*",
    "accept-language": "*",
    "idempotency-key": newKey(),
    ...(isBrowser() ? {} : NODE_DEFAULTS),
    ...Object.fromEntries(fields),
    ...(preferences.length > 0 && { prefer: preferences.join(", ") }),
  };
  const target = { path: url.pathname, query: url.search || "?" };
  return { method, ...target, fields: Object.entries(headers), body };
}

/** The prefix tells gateways that only this client can know the key. */
const newKey = () => `"secret-${steps.hex(crypto.getRandomValues(new Uint8Array(16)))}"`;

/** @type {(request: SentRequest) => SentRequest} */
export function withNewKey(request) {
  const others = request.fields.filter(([name]) => name !== "idempotency-key");
  return { ...request, fields: [...others, ["idempotency-key", newKey()]] };
}

/**
 * Signs a request (RFC 9421), so that no gateway can alter its method, target, body or headers.
 *
 * @param {SentRequest} request
 * @param {Signer} signer
 * @param {Sending} sending
 * @param {number} timeMs
 * @returns {Promise<SentRequest>}
 */
export async function sign(request, { privateKey, keyId }, { policy, tolerance }, timeMs) {
  const pinned = await steps.toPolicy(policy);
  // A request without an owner is sent too, because the gateway's refusal says what it lacks.
  const part = await steps.chainFor(pinned, request);
  const digest = await steps.contentDigest(request.body);
  const components = Object.entries({
    "@method": request.method, "@authority": policy.authority, "@path": request.path,
    "@query": request.query, "content-digest": digest,
    "idempotency-key": headerOf(request, "idempotency-key"),
    ...Object.fromEntries(headersToSign(part, request, tolerance)),
  });
  // The tag forbids unsigned headers, and a page cannot sign those that the browser adds.
  const tag = steps.bindsSigner(part) && !isBrowser() ? ';tag="quorate-complete"' : "";
  const params = `(${components.map(([name]) => `"${name}"`).join(" ")})` +
    `;created=${Math.floor(timeMs / 1000)};keyid="${keyId}";alg="ed25519"${tag}`;
  const lines = [...components, ["@signature-params", params]];
  const base = steps.ascii(lines.map(([name, value]) => `"${name}": ${value}`).join("\n"));
  const signature = new Uint8Array(await steps.subtle().sign("Ed25519", privateKey, base));
  const headers = new Headers(request.fields);
  if (!headers.has("content-digest")) headers.set("content-digest", digest);
  headers.append("signature-input", `quorate=${params}`);
  headers.append("signature", `quorate=:${steps.base64(signature)}:`);
  return { ...request, fields: [...headers] };
}

/**
 * Adds the headers that a browser wrote itself, if the service covers them by value. A page cannot
 * read them from its request, but it knows their values.
 *
 * @param {SentRequest} request
 * @param {string} server
 * @param {string[]} covered
 * @returns {SentRequest}
 */
export function withBrowserHeaders(request, server, covered) {
  if (covered.length === 0 || !isBrowser()) return request;
  const hasOrigin = server !== origin || !["GET", "HEAD"].includes(request.method);
  const known = {
    ...NO_CACHE, "sec-fetch-mode": "cors", "user-agent": navigator.userAgent,
    ...(hasOrigin ? { origin } : {}),
  };
  const added = Object.entries(known).filter(([name]) =>
    covered.includes(name) && !request.fields.some(([given]) => given === name));
  return { ...request, fields: [...request.fields, ...added] };
}

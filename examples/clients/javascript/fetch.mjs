// Sends requests to gateways or sequencers, and verifies the responses. It works in browsers and in
// Node.
//
//   const { verdict, response } = await fetchVerified(url, { policy }); // always a quorum's proof
//
//   let exchange = await send(url, { policy, also: [standby] }); // may be only a promise
//   if (!exchange.verdict.verified) exchange = await fetchFinal(exchange, { policy });

import { hasLayer2, hasReceipt, verifyReceipt } from "./receipt.mjs";
import { NotVerified, steps, verify } from "./verify.mjs";

const MAX_TIME_S = 25;
const ATTEMPT_MS = 15_000;
const PAUSE_MS = 100;
const NOT_LEADING = "layer2-not-leading";
const NOT_FINAL = "layer2-not-final";
const ANSWER_PATH = /^\/\.well-known\/quorate-layer2\/answer\/[0-9a-f]{32}$/;
const STILL_FORCED = '{"state":"forced"}\n';
const WAITS_FOR_FINAL = /(^|,)\s*(proof|wait)\s*=\s*"?final"?\s*($|[,;])/i;

/** A gateway or sequencer refused the request. The refusal has no proof. */
export class Refused extends Error {
  constructor(status, code, detail, retryAfter = 0) {
    super(detail);
    this.name = "Refused";
    this.status = status;
    this.code = code;
    this.retryAfter = retryAfter;
  }
}

/**
 * Sends a request as `quorate curl` does. Returns { verdict, request, response, servers, forced },
 * with `response.body` as bytes. `verdict.verified` is false for a sequencer's promise, which
 * `wait: "final"` rules out. `forced` is the path of the response, if the replicas have only queued
 * the request.
 *
 * `fields` are the request's headers, and `also` are other servers of the service. All attempts use
 * one `Idempotency-Key`. On a chain with layer 2, they go on for `maxTime` seconds while no
 * sequencer leads. Throws `NotVerified`, `Refused`, or the error of `fetch`. A response that is
 * older than `maxAge` seconds also throws `NotVerified`.
 */
export async function send(url, { policy, also = [], maxAge, maxTime, ...options }) {
  const request = prepare(url, options);
  const seconds = maxTime ?? MAX_TIME_S + 4 * (request.body.length >> 20);
  const servers = [url, ...also].map((server) => new URL(server).origin);
  const exchange = await failOver(servers, await steps.toPolicy(policy), request, after(seconds));
  const time = Number(exchange.verdict.time);
  if (maxAge !== undefined && Date.now() - time > maxAge * 1000) {
    const agreed = new Date(time).toISOString();
    throw new NotVerified("too-old", `the response is too old: it is from ${agreed}`);
  }
  return exchange;
}

/**
 * Like `send`, but never accepts a promise: `verdict.verified` is always true. At a single gateway
 * of a chain without layer 2, it has no timeout unless `maxTime` is given.
 */
export async function fetchVerified(url, options) {
  const policy = await steps.toPolicy(options.policy);
  if (hasLayer2(policy)) return await send(url, { ...options, policy, wait: "final" });
  const maxTime = options.maxTime ?? (options.also?.length ? undefined : Infinity);
  return await send(url, { ...options, policy, maxTime });
}

/**
 * Waits for the final receipt of a promise, and checks it against the same exchange. If the promise
 * became void and the request got another response, the code is `receipt-other`.
 */
export async function fetchFinal(exchange, { policy, maxTime = MAX_TIME_S }) {
  const { verdict, request, response, servers } = exchange;
  if (verdict.verified) return exchange;
  const path = `/.well-known/quorate/receipt/${verdict.receipt}`;
  const poll = { method: "GET", path, query: "?", fields: [], body: new Uint8Array() };
  const [deadline, usable, rejected] = [after(maxTime), new Set(servers), []];
  for (;;) {
    const errors = [];
    let isPending = false;
    for (const server of usable) {
      try {
        const { status, body } = await ask(server, poll, deadline);
        isPending ||= status === 202;
        if (status === 202) continue;
        if (status !== 200) throw new Refused(status, "answer-unexpected", "this is not a receipt");
        const fields = [...response.fields, ["quorate-final", `:${steps.base64(body)}:`]];
        const settled = { request, response: { ...response, fields } };
        return { ...exchange, ...settled, verdict: await verifyReceipt({ policy, ...settled }) };
      } catch (error) {
        // One Byzantine sequencer must not hide the other's valid receipt.
        if (error instanceof NotVerified) usable.delete(server);
        (error instanceof NotVerified ? rejected : errors).push(error);
      }
    }
    if (!isPending) throw mostRelevant([...errors, ...rejected]);
    if (performance.now() + PAUSE_MS >= deadline) {
      throw rejected[0] ?? new Refused(504, NOT_FINAL, "the final receipt is not ready");
    }
    await sleep(PAUSE_MS);
  }
}

/** Waits for the proven response to a forced request. Any other exchange is returned as is. */
export async function fetchForced(exchange, { policy, maxTime = MAX_TIME_S }) {
  const { forced, servers } = exchange;
  if (forced === undefined) return exchange;
  const [trusted, deadline] = [await steps.toPolicy(policy), after(maxTime)];
  for (;;) {
    // Each poll needs a new key, because a retry would get the first poll's response.
    const request = prepare(new URL(forced, servers[0]), {});
    const answer = await failOver(servers, trusted, request, deadline, { baseOnly: true });
    const { status, body } = answer.response;
    if (status !== 202 || steps.utf8(body) !== STILL_FORCED) return answer;
    if (performance.now() + PAUSE_MS >= deadline) {
      throw new Refused(504, NOT_FINAL, `the forced request still waits; fetch ${forced} later`);
    }
    await sleep(PAUSE_MS);
  }
}

/** Builds a request that no older response can match. */
function prepare(url, { method = "GET", fields = [], body, wait = "soft" }) {
  if (!["soft", "final"].includes(wait)) throw new Error(`wait must be soft or final, not ${wait}`);
  const { pathname, search } = new URL(url);
  // The verifier must know every covered header, so set those that the platform would add.
  const headers = withDefaults(fields, {
    "accept": "*/*",
    "accept-language": "*",
    "idempotency-key": `"${crypto.randomUUID()}"`,
    "prefer": "proof=inline",
  });
  if (wait === "final") {
    const at = headers.findIndex(([name]) => name.toLowerCase() === "prefer");
    headers[at] = ["prefer", `${headers[at][1]}, proof=final, wait=final`];
  }
  const bytes =
    typeof body === "string" ? new TextEncoder().encode(body) : body ?? new Uint8Array();
  // An invalid method or header fails here, and not as a network error that is retried.
  new Request(url, { method, headers, body: bytes.length > 0 ? "" : undefined });
  return { method, path: pathname, query: search || "?", fields: headers, body: bytes };
}

/** Adds each default header that `fields` lacks. */
function withDefaults(fields, defaults) {
  const given = new Set(fields.map(([name]) => name.toLowerCase()));
  return [...fields, ...Object.entries(defaults).filter(([name]) => !given.has(name))];
}

/** Tries the servers until a response verifies. With `baseOnly`, no receipt counts. */
async function failOver(servers, policy, request, deadline, { baseOnly = false } = {}) {
  const [isLayered, errors] = [hasLayer2(policy), []];
  // A request that is sent only once may take all the time.
  const attemptMs = isLayered || servers.length > 1 ? ATTEMPT_MS : Infinity;
  for (let usable = servers; ; ) {
    let waits = [];
    for (const server of usable) {
      if (errors.length > 0 && performance.now() >= deadline) break;
      try {
        const response = await ask(server, request, deadline, attemptMs);
        if (isLayered && isFromFrontEnd(response)) {
          throw new Refused(response.status, "front-end", "a proxy sent this error");
        }
        const checked = await check(policy, request, response, isLayered && !baseOnly);
        const others = servers.filter((other) => other !== server);
        return { ...checked, response, servers: [server, ...others], forced: forcedPath(response) };
      } catch (error) {
        errors.push(error);
        if (isTemporary(error)) waits.push({ server, error });
      }
    }
    // If the leader has given its answer, its standby is not about to take over.
    if (waits.length < servers.length) waits = waits.filter((it) => it.error.code !== NOT_LEADING);
    usable = waits.map(({ server }) => server);
    // `fetch` throws a TypeError for every network error, and browsers hide its cause.
    const isDown = waits.length === 1 && waits[0].error instanceof TypeError;
    const pause = Math.min(...waits.map(({ error }) => pauseAfter(error)));
    if (!isLayered || isDown || performance.now() + pause >= deadline) throw mostRelevant(errors);
    await sleep(pause);
  }
}

/** Verifies a proof or a receipt. Returns the verdict, and the request as it is covered. */
async function check(policy, sent, response, allowsReceipt) {
  const verifier = allowsReceipt && hasReceipt(response) ? verifyReceipt : verify;
  const attempt = async (request) => ({
    request, verdict: await verifier({ policy, request, response }),
  });
  // A retry gets the first response, which covers the key in the form of the first attempt.
  const checked = await attempt(sent).catch((error) =>
    attempt(withOtherKeyForm(sent)).catch(() => Promise.reject(error)));
  if (!checked.verdict.verified && WAITS_FOR_FINAL.test(headerOf(sent, "prefer"))) {
    const message = "the response has only a soft receipt, but the request asked for a final one";
    throw new NotVerified(NOT_FINAL, message);
  }
  return checked;
}

/** Adds or removes the quotes of the request's idempotency key. */
function withOtherKeyForm(request) {
  const other = (key) =>
    key.replace(/^("?)([!#-[\]-~]+)\1$/, (_, quote, text) => (quote ? text : `"${text}"`));
  const fields = request.fields.map(([name, value]) =>
    [name, name.toLowerCase() === "idempotency-key" ? other(value) : value]);
  return { ...request, fields };
}

/** Sends the request once, and returns the unverified response. */
async function ask(server, request, deadline, attemptMs = ATTEMPT_MS) {
  const { method, path, query, fields, body } = request;
  const abort = new AbortController();
  const stopAfter = (ms) => {
    if (deadline === Infinity) return undefined;
    const limit = Math.max(PAUSE_MS, Math.min(ms, deadline - performance.now(), 2 ** 31 - 1));
    return setTimeout(() => abort.abort(new Error(`${server} did not respond in time`)), limit);
  };
  let timer = stopAfter(attemptMs + 2000 * (body.length >> 20));
  try {
    const fetched = await fetch(`${server}${path}${query === "?" ? "" : query}`, {
      method,
      headers: fields,
      body: body.length > 0 ? body : undefined,
      credentials: "omit", // A page cannot know which cookies the browser would send.
      redirect: "manual", // A redirect is a response with its own proof.
      cache: "no-store",
      signal: abort.signal,
    });
    if (fetched.type === "opaqueredirect") {
      throw new NotVerified("redirect-hidden", "the response is a redirect, which browsers hide");
    }
    // A large body may take all the time that remains.
    clearTimeout(timer);
    timer = stopAfter(Infinity);
    const bytes = new Uint8Array(await fetched.arrayBuffer());
    const response = { status: fetched.status, fields: [...fetched.headers], body: bytes };
    throwIfRefused(response);
    return response;
  } finally {
    clearTimeout(timer);
  }
}

/** Throws `Refused` if the response is a problem document that is marked as unproven. */
function throwIfRefused(response) {
  if (headerOf(response, "content-type") !== "application/problem+json") return;
  if (headerOf(response, "quorate-index") !== "" || hasReceipt(response)) return;
  let problem;
  try {
    problem = JSON.parse(new TextDecoder().decode(response.body));
  } catch {
    return;
  }
  if (problem?.proven !== false) return;
  const retryAfter = Number(headerOf(response, "retry-after")) || 0;
  throw new Refused(response.status, problem.code, problem.detail, retryAfter);
}

function forcedPath(response) {
  const location = headerOf(response, "location");
  const isQueued = response.status === 202 && !hasReceipt(response);
  return isQueued && ANSWER_PATH.test(location) ? location : undefined;
}

const isFromFrontEnd = ({ status, fields }) =>
  status >= 400 && !fields.some(([name]) => name.startsWith("quorate-"));

/** Returns whether a later attempt at the same server may succeed. */
function isTemporary(error) {
  if (!(error instanceof Refused)) return !(error instanceof NotVerified);
  const { status, code } = error;
  if (code === "front-end") return [408, 429].includes(status) || status >= 500;
  return [409, 429, 503, 504].includes(status);
}

/** A standby's `Retry-After` has whole seconds, which would lengthen every failover. */
const pauseAfter = ({ code, retryAfter = 0 }) =>
  Math.max(PAUSE_MS, code === NOT_LEADING ? 0 : retryAfter * 1000);

/** Chooses the error to report, so that a standby's refusal does not hide what the leader did. */
function mostRelevant(errors) {
  const rank = (error) => {
    if (!(error instanceof Refused)) return error instanceof NotVerified ? 4 : 0;
    if (error.code === NOT_LEADING) return 1;
    return isTemporary(error) ? 2 : 3;
  };
  return errors.reduce((best, error) => (rank(error) >= rank(best) ? error : best));
}

/** Returns the joined values of a header, or "" if there is none. */
const headerOf = ({ fields }, name) =>
  fields.filter(([other]) => other.toLowerCase() === name).map(([, value]) => value).join(", ");

const after = (seconds) => performance.now() + seconds * 1000;
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// Sends a request to a gateway and verifies the response. It works in browsers and in Node.

import { NotVerified, verify } from "./verify.mjs";

/** The gateway refused the request. It was not ordered, and the response has no proof. */
export class Refused extends Error {
  constructor(status, code, detail) {
    super(detail);
    this.name = "Refused";
    this.status = status;
    this.code = code;
  }
}

/**
 * Fetches `url` and verifies the response. `fields` are the request's headers. Returns { verdict,
 * request, response }, with `response.body` as bytes. Throws `NotVerified` or `Refused`. A response
 * that is older than `maxAge` seconds also throws `NotVerified`.
 */
export async function fetchVerified(url, { policy, method = "GET", fields = [], body, maxAge }) {
  const { pathname, search } = new URL(url);
  const request = {
    method,
    path: pathname,
    query: search || "?",
    // The verifier must know every covered header, so set those that the platform would add.
    // The random key ensures that no old response matches this request.
    fields: withDefaults(fields, {
      "accept": "*/*",
      "accept-language": "*",
      "idempotency-key": `"${crypto.randomUUID()}"`,
      "prefer": "proof=inline",
    }),
    body: typeof body === "string" ? new TextEncoder().encode(body) : body ?? new Uint8Array(),
  };
  const fetched = await fetch(url, {
    method,
    headers: request.fields,
    body: request.body.length > 0 ? request.body : undefined,
    credentials: "omit", // A page cannot know which cookies the browser would send.
    redirect: "manual", // A redirect is a response with its own proof.
    cache: "no-store",
  });
  if (fetched.type === "opaqueredirect") {
    throw new NotVerified("redirect-hidden", "the response is a redirect, which browsers hide");
  }
  const response = {
    status: fetched.status,
    fields: [...fetched.headers],
    body: new Uint8Array(await fetched.arrayBuffer()),
  };
  throwIfRefused(fetched, response.body);
  const verdict = await verify({ policy, request, response });
  if (maxAge !== undefined && Date.now() - Number(verdict.time) > maxAge * 1000) {
    const time = new Date(Number(verdict.time)).toISOString();
    throw new NotVerified("too-old", `the response is too old: it is from ${time}`);
  }
  return { verdict, request, response };
}

/** Adds each default header that `fields` lacks. */
function withDefaults(fields, defaults) {
  const given = new Set(fields.map(([name]) => name.toLowerCase()));
  return [...fields, ...Object.entries(defaults).filter(([name]) => !given.has(name))];
}

/** Throws `Refused` if the response is a problem document that is marked as unproven. */
function throwIfRefused(fetched, body) {
  if (fetched.headers.get("content-type") !== "application/problem+json") return;
  if (fetched.headers.has("quorate-index")) return;
  let problem;
  try {
    problem = JSON.parse(new TextDecoder().decode(body));
  } catch {
    return;
  }
  if (problem?.proven === false) throw new Refused(fetched.status, problem.code, problem.detail);
}

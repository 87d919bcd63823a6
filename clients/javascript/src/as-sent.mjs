// Checks that a verified response answers the request as it was sent.
//
// `verify` shows that the headers in a request reached the service. It allows others, because a
// saved request may be incomplete. A client knows what it sent, so it also refuses a header that
// somebody added, and a response that was first given to a request with other credentials.

import { steps } from "./verify.mjs";

/** @import { Policy, ReceivedResponse, SentRequest, ToleranceOptions }
 *   from "../types/index.mjs" */
/** @import { TenantRule, Tolerance } from "../types/internal.mjs" */

/** Proxies and libraries add these headers, or change them between attempts. */
const INCIDENTAL = [
  "forwarded", "forward-nonce-*", "user-agent", "x-request-id", "x-correlation-id",
  "x-amzn-trace-id", "x-cloud-trace-context", "x-b3-*", "cf-ray", "cf-visitor",
  "cf-connecting-ip", "cf-ipcountry", "x-envoy-expected-rq-timeout-ms", "*-retry-count",
  "*-attempt-count", "x-unique-id", "x-original-to",
];
const BROWSER_INCIDENTAL = ["sec-*", "referer", "priority", "dnt", "cache-control", "pragma"];
const OWN_PREFERENCE = /^[ \t]*(proof=(inline|aggregate|certificate|link|none|final)|wait=final)[ \t]*$/;
const PROOF_FORMS = [
  "",
  ...["inline", "aggregate", "certificate", "link", "none"].map((form) => `proof=${form}`),
];
const FINAL_FORMS = ["", "proof=final, wait=final", "proof=final", "wait=final"];

export const INCIDENTAL_HINT = "; if that is harmless, list it in the option `incidental`";

/**
 * Checks the options, and adds the defaults.
 *
 * @param {ToleranceOptions} options
 * @param {string} [pageOrigin] It is undefined outside a browser.
 * @returns {Tolerance}
 */
export function toTolerance({ incidental = [], acceptFirstAnswer = false }, pageOrigin) {
  const isName = (/** @type {unknown} */ it) => typeof it === "string" && steps.TOKEN.test(it);
  if (!Array.isArray(incidental) || !incidental.every(isName)) {
    throw new TypeError("incidental must be a list of header names");
  }
  if (typeof acceptFirstAnswer !== "boolean") {
    throw new TypeError("acceptFirstAnswer must be true or false");
  }
  const names = [...INCIDENTAL, ...(pageOrigin ? BROWSER_INCIDENTAL : []), ...incidental];
  const patterns = names.map((name) => name.replace(/[$+.^|]/g, "\\$&").replace(/\*+/g, ".*"));
  const pattern = new RegExp(`^(${patterns.join("|")})$`, "i");
  return {
    isIncidental: (name) => !steps.REQUEST_HEADERS.includes(name) && pattern.test(name),
    acceptFirstAnswer,
    pageOrigin,
  };
}

/**
 * Throws `NotVerified` if the service saw other headers. The response must be verified.
 *
 * @param {Policy} policy
 * @param {SentRequest} request
 * @param {ReceivedResponse} response
 * @param {Uint8Array} salt
 * @param {Tolerance} tolerance
 */
export async function checkAsSent(policy, request, response, salt, tolerance) {
  const bound = steps.bindingsOf(response);
  const sent = new Map(steps.extraHeaders(request, response));
  const names = new Set([...bound.keys(), ...(steps.bindsHeaders(policy) ? sent.keys() : [])]);
  const isUnchanged = async (/** @type {string} */ name) => {
    for (const value of allowedValues(name, sent.get(name), tolerance)) {
      if (bound.get(name) === (await steps.binding(salt, name, value))) return true;
    }
    return false;
  };
  for (const name of [...names].sort()) {
    if (name === steps.SIGNER || tolerance.isIncidental(name)) continue;
    if (await isUnchanged(name)) continue;
    const change = sent.has(name) ? "did not reach the service unchanged" : "was added on the way";
    steps.fail("field-unbound", `the request header \`${name}\` ${change}${INCIDENTAL_HINT}`);
  }
  if (!tolerance.acceptFirstAnswer && steps.coveredValue(response, "first-answer") !== undefined) {
    steps.fail("field-unbound", "the response has `first-answer`: a request with this key and " +
      "other credentials was executed; the option `acceptFirstAnswer` allows that for a key that " +
      "you chose");
  }
}

/**
 * Yields the values that the service may have seen. Undefined means that the header was absent.
 *
 * @param {string} name
 * @param {string | undefined} sent
 * @param {Tolerance} tolerance
 */
function* allowedValues(name, sent, { pageOrigin }) {
  yield name === "origin" ? sent ?? pageOrigin : sent;
  if (name !== "prefer") return;
  // The proxy, or an earlier attempt, may have had other preferences about the proof.
  const core = servicePreferences(sent ?? "");
  if (core === "") yield undefined;
  for (const start of [[sent], [core], ["proof=inline", sent], ["proof=inline", core]]) {
    for (const proof of PROOF_FORMS) {
      for (const final of FINAL_FORMS) yield [...start, proof, final].filter(Boolean).join(", ");
    }
  }
}

/** Removes Quorate's preferences from both ends, which is where clients and proxies add them. */
function servicePreferences(/** @type {string} */ prefer) {
  const members = prefer.split(",");
  const isOwn = members.map((member) => OWN_PREFERENCE.test(member));
  return members.slice(isOwn.indexOf(false), isOwn.lastIndexOf(false) + 1).join(",").trim();
}

/**
 * Removes the incidental headers. With the salt, it keeps those that arrived unchanged.
 *
 * @param {SentRequest} request Its header names are in lower case.
 * @param {ReceivedResponse} response
 * @param {Tolerance} tolerance
 * @param {Uint8Array} [salt]
 */
export async function withoutIncidental(request, response, { isIncidental }, salt) {
  const [bound, removed] = [steps.bindingsOf(response), new Set()];
  for (const [name, value] of steps.extraHeaders(request, response)) {
    if (!isIncidental(name)) continue;
    if (!salt || bound.get(name) !== (await steps.binding(salt, name, value))) removed.add(name);
  }
  return { ...request, fields: request.fields.filter(([name]) => !removed.has(name)) };
}

/**
 * Returns the headers that must reach the service unchanged.
 *
 * @param {Policy & { tenantRule?: TenantRule }} policy
 * @param {SentRequest} request
 * @param {Tolerance} tolerance
 */
export function headersToSign(policy, request, { isIncidental }) {
  const passesAll = steps.bindsHeaders(policy);
  return steps.passingHeaders(request).filter(([name, value]) => {
    const passes = passesAll || steps.REQUEST_HEADERS.includes(name);
    const isForGateway = name === "prefer" && servicePreferences(value) === "";
    return (passes && !isForGateway && !isIncidental(name)) || name === policy.tenantRule?.header;
  });
}

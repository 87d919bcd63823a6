// Verifies a call that a Quorate service has made. docs/reference/proof.md explains every step.

import { NotVerified, parseRequest, parseResponse, steps } from "./verify.mjs";

/** @import { CallInputs, ProvenCall, ReceivedResponse, SentRequest } from "../types/index.mjs" */
/** @import { Parsed } from "../types/internal.mjs" */

const { ascii, fail, latin1, single } = steps;

const [AGE_MS_MAX, BODY_BYTES_MAX] = [300_000, 1 << 20];
const FETCH = /^GET \/\.well-known\/quorate\/outbox\/([a-z\d_-]{1,32})\/([\w-]{22,64})$/;
const CALL = /^(GET|HEAD|POST|PUT|PATCH|DELETE) (\/[^?]*)(\?.*)?$/;
const DESTINATION = /^(https?:\/\/(?:[\w.-]+|\[[\da-f:.]+\])(?::\d+)?)(\/[\w/.~:@-]*)?$/i;
const RESERVED = ["content-type", "idempotency-key", "call-proof"];
const ABOUT_BODY = ["content-type", "content-encoding", "content-range"];

/** Checks that the policy's service has made this call to `to`, at most 5 minutes before `now`.
 * @type {(inputs: CallInputs) => Promise<ProvenCall>} */
export async function verifyCall({ policy, call, to, now = Date.now() }) {
  const [server, prefix] = splitDestination(to);
  const { sent, part, fetch, response } = readProof(await steps.toPolicy(policy), call);
  const verdict = await steps.verifyInPart(part, fetch, response);
  const [, destination, id] =
    FETCH.exec(`${fetch.method} ${fetch.path}`) ?? differs("source than the outbox");
  fetch.query === `?to=${server}${prefix}` || differs("destination");
  const { method, path, query, fields } = describedCall(response);
  sent.method === method || differs("method");
  (sent.path === prefix + path && (sent.query || "?") === query) || differs("target");
  for (const name of [...fields.map(([it]) => it), ...ABOUT_BODY]) {
    single(sent.fields, name) === single(fields, name) || differs(`header \`${name}\``);
  }
  now - Number(verdict.time) <= AGE_MS_MAX ||
    fail("too-old", "the call's proof is more than 5 minutes old");
  const owns = async (/** @type {string} */ tenant) =>
    (await steps.smallestGroup(latin1(steps.utf8Bytes(tenant)))).startsWith(part.group ?? "");
  return { origin: part.origin, destination, id, fields, verdict, owns };
}

/** Returns whether a refused call claims a later epoch than the policy's.
 * @type {(inputs: Pick<CallInputs, "policy" | "call">) => Promise<boolean>} */
export async function isPolicyBehind({ policy, call }) {
  const pinned = await steps.toPolicy(policy);
  try {
    const { part, response } = readProof(pinned, call);
    return steps.namedEpoch(response) > (part.epoch ?? 0);
  } catch (error) {
    if (error instanceof NotVerified) return false;
    throw error;
  }
}

/** Returns the policy that the proof's head names, and the unverified exchange. */
function readProof(/** @type {Parsed} */ policy, /** @type {CallInputs["call"]} */ call) {
  const sent = call instanceof Uint8Array ? parseRequest(call) : call;
  const saved = steps.byteSequence(steps.required(sent.fields, "call-proof"));
  const heads = saved ? latin1(saved).split("\r\n\r\n") : [];
  // Otherwise a sender could move the start of the body into the proof.
  if (heads.length !== 3 || heads[2] !== "") steps.failMalformed("call-proof");
  const fetch = parseRequest(ascii(`${heads[0]}\r\n\r\n`));
  const response = parseResponse(ascii(`${heads[1]}\r\n\r\n${latin1(sent.body)}`), fetch.method);
  // A fetch has no tenant, so any group may have certified it.
  const part = policy.newest.forOrigin(steps.parseProof(steps.proofText(response)).origin) ??
    fail("origin-differs", "the head belongs to another log");
  return { sent, part, fetch, response };
}

/** Returns the call that a verified response describes (rule `agreed-destinations`). */
function describedCall(/** @type {ReceivedResponse} */ response) {
  const { status, body } = response;
  // Anybody can add headers that the exchange does not cover.
  const [, method, path, query = "?"] =
    CALL.exec(steps.coveredValue(response, "call") ?? "") ?? differs("form");
  if (status !== 200 || body.length > BODY_BYTES_MAX) differs("form");
  if (isAmbiguous(path) || /[\t "#<>\\`]/.test(path + query)) differs("form");
  const call = /** @type {SentRequest} */ ({ method, path, query, fields: [], body });
  const added = steps.coverageOf(response).response.filter((it) => it.startsWith("call-header-"));
  for (const covered of ["content-type", ...added]) {
    const [name, value] = [covered.replace("call-header-", ""), single(response.fields, covered)];
    if (value === undefined) continue;
    if (name !== covered && RESERVED.includes(name)) differs("form");
    call.fields.push([name, value]);
  }
  return steps.passingHeaders(call).length === call.fields.length ? call : differs("form");
}

/** Returns the scheme and authority in lower case, and the path without a trailing slash. */
function splitDestination(/** @type {string} */ to) {
  const [, server = "", path = ""] = DESTINATION.exec(to.replace(/\/+$/, "")) ?? [];
  if (to.length > 1024 || !URL.canParse(server) || isAmbiguous(path)) {
    throw new TypeError("`to` must be an http:// or https:// URL with a plain path, and no query");
  }
  return [server.toLowerCase(), path];
}

/** Returns whether servers may disagree about which segments a path has. */
function isAmbiguous(/** @type {string} */ path) {
  const decoded = path.replace(/%([\da-f]{2})/gi, (_, it) => String.fromCharCode(parseInt(it, 16)));
  return /^[/\\][/\\;]|[\x00-\x1f\x7f?#]|[/\\]\.\.?([/\\;]|$)/.test(decoded) ||
    path.split("/").some((segment) => /^[^;]*;.*(\\|%2f|%5c)/i.test(segment));
}

const differs = (/** @type {string} */ part) =>
  fail("call-differs", `the proof is for a call with another ${part}`);

// Verifies the response of a Quorate service, in a browser or in Node 20 and later. It needs only
// WebCrypto: no dependencies and no network. docs/reference/proof.md explains every step.
//
//   import { verify } from "./verify.mjs";
//   const verdict = await verify({ policy, request, response });
//
// `policy` is the text of a policy or policy chain, or the result of `parsePolicy`. `request` and
// `response` are the bytes of saved HTTP/1.1 files, or objects whose `fields` are the headers:
//
//   request   { method, path, query, fields: [[name, value], ..], body: Uint8Array }
//   response  { status, fields: [[name, value], ..], body: Uint8Array }
//
// `query` starts with "?", and is just "?" if there is no query. Every failure throws
// `NotVerified`, with a `code` that `quorate explain` knows. Do not get this file from the gateway
// that you check, because a Byzantine gateway can serve a verifier that accepts anything.

/** @import { Checkpoint, Count, Fields, Inputs, PolicyInput, Proof, ReceivedResponse, SentRequest,
 *   Verdict } from "../types/index.mjs" */
/** @import { Coverage, Done, Entry, EpochProof, Head, Inclusion, Key, Part, Seen, TenantRule,
 *   Wrong } from "../types/internal.mjs" */

/** The response must not be trusted. `code` is stable, and `message` is a sentence for people. */
export class NotVerified extends Error {
  constructor(/** @type {string} */ code, /** @type {string} */ message) {
    super(message);
    this.name = "NotVerified";
    this.code = code;
  }
}

const REQUEST_HEADERS = [
  "content-type", "accept", "accept-language", "authorization", "cookie", "if-match",
  "if-none-match", "idempotency-key",
];
const RESPONSE_HEADERS = [
  "content-type", "etag", "location", "cache-control", "set-cookie", "quorate-covers",
];
/** The request headers that never reach the service. */
const NEVER_PASSES = new RegExp(`^(${[
  "accept-encoding|content-(digest|encoding|length|range)|date|expect|host|signature(-input)?",
  "cdn-loop|(true-|x-|x-cluster-)?client-ip|forwarded|front-end-https|via|baggage",
  "x-(host|original-(host|url)|real-ip|rewrite-url|scheme|url-scheme)|trace(parent|state)",
  "connection|http2-settings|keep-alive|proxy|te|trailer|transfer-encoding|upgrade",
  "(proxy|quorate|x-forwarded|access-control-request)-.*",
].join("|")})$`);
const SIGNER = "quorate-signer";
/** Every client signature covers these components. */
const COMPONENTS = [
  "@method", "@authority", "@path", "@query", "content-digest", "idempotency-key",
];
const TOKEN = /^[A-Za-z0-9!#$%&'*+.^_`|~-]+$/;
const COVERED_VALUE = /^(?![\t ])[\t -~]*(?<![\t ])$/;
const MAX = {
  exchange: 65535, proof: 65536, policy: 1 << 20, // bytes
  path: 63, signatures: 256, nesting: 32, lines: 1024,
};

/**
 * Checks that a quorum of the policy answered this request with this response. In the verdict,
 * `fresh` means that the request had an idempotency key, so the response cannot belong to an older
 * request. `development` means that the policy's keys protect nothing. `time` is in Unix
 * milliseconds. Numbers above 2^53 - 1 are BigInts. Old keys can backdate a proof, so refuse a live
 * response whose verdict has `ended`.
 * @type {(inputs: Inputs) => Promise<Proof>}
 */
export async function verify({ policy, request, response }) {
  const pinned = await toPolicy(policy);
  const sent = isBytes(request) ? parseRequest(request) : request;
  const received = isBytes(response) ? parseResponse(response, sent.method) : response;
  return (await verifyUnder(pinned, sent, received, true)).verdict;
}

/** Also returns the policy that has signed. Only the head in a proof file needs no log signature.
 * @type {(pinned: Policy, sent: SentRequest, received: ReceivedResponse, needsLog: boolean) =>
 *   Promise<{ verdict: Proof, policy: Policy }>} */
async function verifyUnder(pinned, sent, received, needsLog) {
  const chain = await chainFor(pinned, sent);
  const signing = hasProofs(chain)
    ? policyOfProof(chain, namedEpoch(received), proofText(received)) : chain;
  const trusted = await ownerOf(signing, sent);
  const verdict = await verifyInPart(trusted, sent, received, needsLog);
  checkWithinEpoch(chain, trusted, verdict);
  return { verdict: { ...verdict, ...endedMark(chain, trusted) }, policy: trusted };
}

/** Like `verify`, under the policy of one group, whichever tenant the request has.
 * @type {(trusted: Policy, sent: SentRequest, received: ReceivedResponse, needsLog?: boolean) =>
 *   Promise<Proof>} */
async function verifyInPart(trusted, sent, received, needsLog = true) {
  const lines = await exchangeLines(trusted, sent, received);
  const { index, epoch, time, state, salt } = entryFacts(received.fields);
  const digest = await exchangeDigest(received.status, lines, salt);
  const proof = proofText(received);
  const head = await checkEntry(trusted, { index, epoch, time, state, digest }, proof, needsLog);
  await checkBoundHeaders(trusted, sent, received, salt);
  checkFloor({ index }, received, floorOf(sent));
  return {
    verified: true, fresh: isFresh(sent), development: trusted.development, ...head,
    index: plain(index), epoch: plain(epoch), time: plain(time), state,
  };
}

const isRead = (/** @type {{ method: string }} */ { method }) => ["GET", "HEAD"].includes(method);

/** Returns the N of a read's single, well-formed `Quorate-Read: after=N`, or else 0. */
function floorOf(/** @type {SentRequest} */ sent) {
  const [kind, floor = ""] = splitOnce(valuesOf(sent.fields, "quorate-read").join(", "), "=");
  return kind === "after" && isRead(sent) ? number(floor) ?? 0n : 0n;
}

/** Refuses a verified response that was first given before the entry `floor`.
 * @type {(verdict: Pick<Proof, "index">, received: ReceivedResponse, floor: bigint) => void} */
function checkFloor(verdict, received, floor) {
  // In a receipt, `First-Answer` names a position of layer 2, and not an entry.
  const stated = "place" in verdict ? undefined : coveredValue(received, "first-answer");
  const first = number(stated ?? "") ?? verdict.index;
  const index = first < verdict.index ? first : verdict.index;
  index >= floor ||
    fail("index-differs", `the response is from entry ${index}, before entry ${floor}`);
}

/** Checks a signed log head. Under a bundle, the head's origin selects the group.
 * @type {(inputs: { policy: PolicyInput, checkpoint: string }) => Promise<Checkpoint>} */
export async function verifyCheckpoint({ policy, checkpoint }) {
  const [pinned, head] = [await toPolicy(policy), parseNote(checkpoint)];
  const chain = pinned.forOrigin(head.origin) ?? pinned.parts[0];
  const signing = chain.certifying(head.size);
  return { ...(await checkHead(signing, head)), ...endedMark(chain, signing) };
}

/** Formats a verdict as the line that `quorate verify` prints. */
export function sentence(/** @type {Verdict} */ verdict) {
  if (verdict.verified === false) throw new TypeError("a soft receipt is not a quorum's proof");
  const { fresh, signers, replicas, index, development } = verdict;
  const words = `verified${fresh ? "" : ", not fresh"}: ${signers} of ${replicas} replicas`;
  return `${words}, entry ${index}${development ? " (development keys)" : ""}`;
}

// ---- The exchange ----------------------------------------------------------------------------

/** @type {(policy: Policy, sent: SentRequest, received: ReceivedResponse) => Promise<Fields>} */
async function exchangeLines({ authority }, sent, received) {
  const coverage = coverageOf(received);
  const lines = await requestLines(sent, authority, coverage);
  return [...lines, ...(await responseLines(sent, received, coverage))];
}

/** @type {(status: number, lines: Fields, salt: Uint8Array) => Promise<string>} */
async function exchangeDigest(status, lines, salt) {
  checkLines(status, lines);
  const text = lines.map(([name, value]) => `${name}: ${value}\n`).join("");
  const names = lines.map(([name]) => name).join(" ");
  const exchange = ascii(`${text}"@signature-params": (${names});tag="quorate-exchange/1"`);
  if (exchange.length > MAX.exchange) {
    fail("exchange-too-long", `the exchange has ${exchange.length} bytes; 65,535 are allowed`);
  }
  return base64(await sha256(salt, exchange));
}

/** @type {(request: SentRequest, authority: string, coverage: Coverage) => Promise<Fields>} */
async function requestLines(request, authority, coverage) {
  const { method, path, query, fields, body } = request;
  TOKEN.test(method) || fail("request-method", "the method is not a token");
  /^\/[!-"$->@-~]*$/.test(path) || fail("request-path", "the path is not in origin form");
  /^\?[!-"$-~]*$/.test(query) || fail("request-query", "the query is not `?` followed by ASCII");
  single(fields, "content-encoding") === undefined || failEncoded();
  single(fields, "content-range") === undefined || failPartial();
  const digest = await contentDigest(body);
  const digestLines = valuesOf(fields, "content-digest");
  const members = digestLines.flatMap((line) => line.split(",")).map(trimmed);
  const stated = members.filter((member) => member.startsWith("sha-256="));
  if (members.length > 0 && (stated.length === 0 || stated.some((one) => one !== digest))) {
    fail("content-digest-wrong", "the request's Content-Digest does not match its body");
  }
  const target = Object.entries({ method, authority, path, query });
  /** @type {Fields} */
  const lines = target.map(([name, value]) => [`"@${name}";req`, value]);
  for (const name of [...REQUEST_HEADERS, ...coverage.request]) {
    const value = single(fields, name);
    if (value !== undefined) lines.push([`"${name}";req`, value]);
  }
  lines.push(['"content-digest";req', digest]);
  return lines;
}

/** @type {(sent: SentRequest, got: ReceivedResponse, coverage: Coverage) => Promise<Fields>} */
async function responseLines(request, response, coverage) {
  const { status, fields, body } = response;
  single(fields, "content-encoding") === undefined || failEncoded();
  const names = [...RESPONSE_HEADERS, ...coverage.response];
  const isPartial = valuesOf(fields, "content-range").length > 0;
  if (isPartial && !names.includes("content-range")) failPartial();
  if (!hasBody(request.method, status) && body.length > 0) {
    fail("content-unexpected", "a response to HEAD, a 204 or a 304 must not have a body");
  }
  const digest = await contentDigest(body);
  if (required(fields, "content-digest") !== digest) {
    fail("content-digest-wrong", "the response's Content-Digest does not match its body");
  }
  /** @type {Fields} */
  const lines = [['"@status"', String(status)]];
  for (const name of names) {
    if (name === "set-cookie") {
      // Each header line stays separate, as a byte sequence (RFC 9421, section 2.1.3).
      const values = valuesOf(fields, name).map((value) => checkCovered(name, value));
      const cookies = values.map((value) => `:${base64(ascii(value))}:`);
      if (cookies.length > 0) lines.push(['"set-cookie";bs', cookies.join(", ")]);
    } else {
      const value = single(fields, name);
      if (value !== undefined) lines.push([`"${name}"`, value]);
    }
  }
  lines.push(['"content-digest"', digest]);
  return lines;
}

/** @type {(status: number, lines: Fields) => void} */
function checkLines(status, lines) {
  if (!Number.isInteger(status) || status < 200 || status > 599) {
    fail("response-status", `status ${status} is not a final status`);
  }
  for (const [name, value] of lines) checkCovered(name, value);
}

/** @type {(name: string, value: string) => string} */
function checkCovered(name, value) {
  return COVERED_VALUE.test(value) ? value : fail("field-value", `${name} is not trimmed ASCII`);
}

/** Parses the service's additional covered headers, such as `x-api-key;req, x-total`. */
function parseCoverage(/** @type {string | undefined} */ value) {
  const coverage = /** @type {Coverage} */ ({ request: [], response: [] });
  for (const item of value?.split(", ") ?? []) {
    const isRequest = item.endsWith(";req");
    if (isRequest && coverage.response.length > 0) {
      fail("covers-order", `\`${item}\` follows a response header`);
    }
    if (isRequest) coverage.request.push(item.slice(0, -4));
    else coverage.response.push(item);
  }
  for (const [names, always] of [
    [coverage.request, REQUEST_HEADERS],
    [coverage.response, RESPONSE_HEADERS],
  ]) {
    for (const [at, name] of names.entries()) {
      if (!TOKEN.test(name) || /[A-Z]/.test(name)) {
        fail("covers-name", `\`${name}\` is not a lowercase header name`);
      }
      if (/^quorate-|^content-digest$/.test(name) || always.includes(name)) {
        fail("covers-reserved", `\`${name}\` is already covered, or is reserved`);
      }
      names.indexOf(name) === at || fail("covers-twice", `\`${name}\` is named twice`);
    }
  }
  return coverage;
}

/** @type {(response: ReceivedResponse) => Coverage} */
const coverageOf = ({ fields }) => parseCoverage(single(fields, "quorate-covers"));

/** @type {(request: SentRequest) => boolean} */
const isFresh = ({ fields }) =>
  /^([!#-[\]-~]+|"([ !#-[\]-~]|\\["\\])*")$/.test(single(fields, "idempotency-key") ?? "");

// ---- Bound headers ---------------------------------------------------------------------------

/** @type {(policy: Policy, sent: SentRequest, got: ReceivedResponse, salt: Uint8Array) => Done} */
async function checkBoundHeaders(policy, sent, received, salt) {
  if (!bindsHeaders(policy)) return;
  const bound = bindingsOf(received);
  for (const [name, value] of boundHeaders(sent, received)) {
    bound.get(name) === (await binding(salt, name, value)) ||
      fail("field-unbound", `the request header \`${name}\` did not reach the service unchanged`);
  }
  if (bindsSigner(policy) && bound.get(SIGNER) !== (await binding(salt, SIGNER, signerOf(sent)))) {
    const cause = "a signature was added, removed or replaced on the way";
    fail("field-unbound", `\`${SIGNER}\` differs: ${cause}`);
  }
}

/** Unknown rules may bind headers in another way, so they count as rules 1. */
function bindsHeaders(/** @type {{ text: string }} */ { text }) {
  const rules = comments(text, "rules");
  return rules.length === 1 && rules[0] === "2";
}

const bindsSigner = (/** @type {{ text: string }} */ policy) =>
  bindsHeaders(policy) && policy.text.split("\n").includes("# quorate-requests/1");

/** Returns a header that `Quorate-Covers` names. A gateway can write anything into the others.
 * @type {(received: ReceivedResponse, name: string) => string | undefined} */
const coveredValue = (received, name) =>
  (coverageOf(received).response.includes(name) ? single(received.fields, name) : undefined);

/** Maps the name of each request header that the response binds to its digest. */
function bindingsOf(/** @type {ReceivedResponse} */ received) {
  const members = coveredValue(received, "bound-request-fields")?.split(", ") ?? [];
  const pairs = members.filter(Boolean).map((member) => splitOnce(member, "="));
  return new Map(pairs.map(([name, digest = ""]) => [name, digest]));
}

/** Returns the digest that binds a header. An absent header has none.
 * @type {(salt: Uint8Array, name: string, value?: string) => Promise<string | undefined>} */
async function binding(salt, name, value) {
  if (value === undefined) return undefined;
  return `:${base64((await sha256(salt, ascii(`${name}: ${value}`))).subarray(0, 16))}:`;
}

/** Returns the joined headers that reach every service under rules 2, sorted by name.
 * @type {(sent: SentRequest) => Fields} */
function passingHeaders({ fields }) {
  const perHop = lowerAscii(valuesOf(fields, "connection").join()).split(",").map(trimmed);
  return [...new Set(fields.map(([name]) => lowerAscii(name)).sort())].flatMap((name) => {
    const value = valuesOf(fields, name).filter((part) => part !== "").join(", ");
    const passes = /^[a-z][a-z0-9-]*$/.test(name) && COVERED_VALUE.test(value);
    return passes && !NEVER_PASSES.test(name) && !perHop.includes(name) ? [[name, value]] : [];
  });
}

/** Returns the passing headers that rules 2 bind by their digest, and not by their value.
 * @type {(sent: SentRequest, received: ReceivedResponse) => Fields} */
function extraHeaders(sent, received) {
  const byValue = [...REQUEST_HEADERS, ...coverageOf(received).request];
  return passingHeaders(sent).filter(([name]) => !byValue.includes(name));
}

/** Returns the extra headers that must be unchanged. A proxy may extend `Prefer`.
 * @type {(sent: SentRequest, received: ReceivedResponse) => Fields} */
const boundHeaders = (sent, received) =>
  extraHeaders(sent, received).filter(([name]) => name !== "prefer");

/** Names the headers that the service got, and whose values `verify` does not check.
 * @type {(sent: SentRequest, received: ReceivedResponse) => string[]} */
function uncheckedHeaders(sent, received) {
  const checked = [SIGNER, ...boundHeaders(sent, received).map(([name]) => name)];
  return [...bindingsOf(received).keys()].filter((name) => !checked.includes(name));
}

/** Returns the `keyid` of the signature labelled `quorate`, or else of the first in our form. */
function signerOf(/** @type {SentRequest} */ { fields }) {
  const members = valuesOf(fields, "signature-input").flatMap((line) => splitUnquoted(line, ","));
  const labelled = members.filter((member) => member.startsWith("quorate="));
  return (labelled.length > 0 ? labelled : members).flatMap((member) => {
    const [components, parameters = ""] = splitOnce(member, ")");
    if (!COMPONENTS.every((name) => components.includes(`"${name}"`))) return [];
    return splitUnquoted(parameters, ";").map((it) => /^keyid="(.*)"$/.exec(it)?.[1] ?? "");
  }).find((keyId) => unbase64(keyId)?.length === 32);
}

/** Splits at the separators outside quoted strings, and trims the parts.
 * @type {(text: string, separator: string) => string[]} */
function splitUnquoted(text, separator) {
  const part = new RegExp(String.raw`(?:"(?:[^"\\]|\\.)*"?|[^"${separator}])+`, "g");
  return (text.match(part) ?? []).map(trimmed);
}

// ---- The entry and its proof -----------------------------------------------------------------

/** Parses Quorate's own headers. Each must occur once, in canonical form. */
function entryFacts(/** @type {Fields} */ fields) {
  const [index, epoch, time] = ["quorate-index", "quorate-epoch", "quorate-time"].map((name) =>
    number(required(fields, name)) ?? failMalformed(name));
  const state = required(fields, "quorate-state");
  const isDigest = state.startsWith("sha-256=") && byteSequence(state.slice(8))?.length === 32;
  isDigest || failMalformed("quorate-state");
  const salt = byteSequence(required(fields, "quorate-salt"));
  return salt?.length === 16 ? { index, epoch, time, state, salt } : failMalformed("quorate-salt");
}

/** Checks that a tlog-proof shows an entry to be in the policy's log, under a quorum's head.
 * @type {(policy: Policy, entry: Entry, text: string, needsLog?: boolean) =>
 *   Promise<Checkpoint>} */
async function checkEntry(policy, { index, epoch, time, state, digest }, text, needsLog = true) {
  const proof = parseProof(text);
  if (proof.index !== index) {
    fail("index-differs", `the proof is for entry ${proof.index}, not for entry ${index}`);
  }
  const entry = `quorate-exchange/1\nindex ${index}\nepoch ${epoch}\ntime ${time}\n` +
    `state ${state}\nexchange sha-256=:${digest}:\n`;
  const root = await rootOfPath(await sha256([0], ascii(entry)), proof);
  if (root === undefined || base64(root) !== proof.root) {
    fail("not-in-log", "the entry is not in the log: this is not the agreed response");
  }
  return await checkHead(policy, proof, needsLog);
}

function proofText(/** @type {ReceivedResponse} */ { fields }) {
  const bytes = byteSequence(required(fields, "quorate-proof"));
  return (bytes && utf8(bytes)) ?? failMalformed("quorate-proof");
}

function parseProof(/** @type {string} */ text) {
  utf8Bytes(text).length <= MAX.proof || fail("proof-too-long", "the proof has more than 64 KiB");
  const malformed = () =>
    fail("proof-malformed", "the proof is not a tlog-proof in Quorate's format");
  const [front, note = malformed()] = splitOnce(text, "\n\n");
  const [first, second, ...hashes] = front.split("\n");
  if (first !== "c2sp.org/tlog-proof@v1" || !second?.startsWith("index ")) malformed();
  const index = number(second.slice(6)) ?? malformed();
  const path = hashes.map((line) => unbase64(line) ?? malformed());
  if (path.length > MAX.path || path.some((hash) => hash.length !== 32)) malformed();
  const head = parseNote(note);
  index < head.size || fail("index-beyond-head", "the proof's index is beyond its head");
  return { index, path, ...head };
}

/** Parses a C2SP checkpoint: the head's three lines, an empty line, and signature lines. */
function parseNote(/** @type {string} */ text) {
  const malformed = () => fail("checkpoint-malformed",
    "a signed head must have three lines, an empty line, and signature lines");
  const [head, rest = ""] = splitOnce(text, "\n\n");
  const [origin, stated = "", root = "", ...more] = head.split("\n");
  const size = number(stated) ?? malformed();
  if (!isKeyName(origin) || more.length > 0 || unbase64(root)?.length !== 32) malformed();
  const lines = rest.slice(0, -1).split("\n");
  if (!rest.endsWith("\n") || lines.length > MAX.signatures) malformed();
  const signatures = lines.map((line) => {
    const [name, encoded = ""] = splitOnce(line.startsWith("\u2014 ") ? line.slice(2) : "", " ");
    const bytes = unbase64(encoded) ?? malformed();
    if (!isKeyName(name) || bytes.length <= 4) malformed();
    return { name, id: hex(bytes.subarray(0, 4)), bytes: bytes.subarray(4) };
  });
  return { origin, size, root, head: `${head}\n`, signatures };
}

/** Computes the root (RFC 9162, section 2.1.3.2), or undefined if the path's length is wrong.
 * @type {(leaf: Uint8Array, inclusion: Inclusion) => Promise<Uint8Array | undefined>} */
async function rootOfPath(leaf, { index, size, path }) {
  let [position, last, root] = [index, size - 1n, leaf];
  for (const sibling of path) {
    if (last === 0n) return undefined;
    if (position & 1n || position === last) {
      root = await sha256([1], sibling, root);
      while (position !== 0n && !(position & 1n)) [position, last] = [position >> 1n, last >> 1n];
    } else {
      root = await sha256([1], root, sibling);
    }
    [position, last] = [position >> 1n, last >> 1n];
  }
  return last === 0n ? root : undefined;
}

/** A forged head wastes at most so many checks. */
const PARALLEL_SIGNATURES = 8;

/** Checks that the head belongs to the policy's log, and that a log key and a quorum signed it.
 * @type {(policy: Policy, head: Head, needsLog?: boolean) => Promise<Checkpoint>} */
async function checkHead(policy, { origin, size, root, head, signatures }, needsLog = true) {
  origin === policy.origin || fail("origin-differs", "the head belongs to another log");
  const witnesses = cosignersOf(policy);
  const certified = await expandCertificates(witnesses, signatures);
  // Unknown keys are ignored. One invalid signature from a known key invalidates the head.
  const lines = [...signatures, ...certified].flatMap(({ name, id, bytes }) => {
    const signer = policy.keys.get(`${name} ${id}`);
    return signer ? [{ signer, bytes }] : [];
  });
  for (let at = 0; at < lines.length; at += PARALLEL_SIGNATURES) {
    const some = lines.slice(at, at + PARALLEL_SIGNATURES);
    const results = await Promise.all(some.map((it) => signsHead(it.signer, head, it.bytes)));
    const wrong = some[results.indexOf(false)];
    if (wrong) fail("signature-wrong", `the signature of ${wrong.signer.name} is invalid`);
  }
  const signed = new Set(lines.map(({ signer }) => signer));
  !needsLog || lines.some(({ signer }) => signer.kind === LOG) ||
    fail("log-signature-missing", "no log key of the policy signed the head");
  const counted = new Set(witnessesOf(policy.quorum));
  const names = witnesses.filter((it) => counted.has(it) && signed.has(it)).map((it) => it.name);
  if (!isSatisfied(policy.quorum, signed)) {
    const summary = `${names.length} of ${counted.size} replicas signed`;
    fail("quorum-missing", `${summary}, which is not a quorum of the policy`);
  }
  return {
    signers: names.length, replicas: counted.size, names, size: plain(size), root, origin,
    ended: false,
  };
}

/** Checks a log key's signature, or a cosignature with its time.
 * @type {(signer: Key, head: string, bytes: Uint8Array) => Promise<boolean>} */
async function signsHead({ kind, key }, head, bytes) {
  const timeBytes = kind === LOG ? 0 : 8;
  if (bytes.length !== timeBytes + 64) return false;
  const time = bytes.subarray(0, timeBytes).reduce((sum, byte) => (sum << 8n) | BigInt(byte), 0n);
  const message = kind === LOG ? head : `cosignature/v1\ntime ${time}\n${head}`;
  return time < 1n << 63n && (await isSigned(key, ascii(message), bytes.subarray(timeBytes)));
}

/** Returns the cosignature lines that the compact certificates of these witnesses replace.
 * @type {(witnesses: Key[], lines: Head["signatures"]) => Promise<Head["signatures"]>} */
async function expandCertificates(witnesses, lines) {
  const certificates = lines.filter(({ name }) => name === "quorate-certificate/1");
  if (certificates.length === 0) return [];
  const ours = hex((await sha256(...witnesses.map(({ key }) => key))).subarray(0, 4));
  return certificates.filter(({ id }) => id === ours).flatMap(({ name, bytes }) => {
    const wrong = () => fail("signature-wrong", `the signature of ${name} is invalid`);
    const start = 9 + (bytes[8] ?? wrong());
    const bitmap = bytes.subarray(9, start);
    const signers = [...bitmap].flatMap((byte, at) => [0, 1, 2, 3, 4, 5, 6, 7]
      .filter((bit) => (byte >> bit) & 1).map((bit) => witnesses[8 * at + bit] ?? wrong()));
    if (bitmap.at(-1) === 0 || bytes.length !== start + 64 * signers.length) wrong();
    return signers.map(({ name, id }, at) => {
      const signature = bytes.subarray(start + 64 * at, start + 64 * (at + 1));
      return { name, id, bytes: Uint8Array.of(...bytes.subarray(0, 8), ...signature) };
    });
  });
}

// ---- The policy ------------------------------------------------------------------------------

const LOG = 1;
const COSIGNER = 4;
const ORIGIN =
  /^[!-*,-.0-@[-~]+\/quorate\/[0-9a-f]{16}\/(bft|hybrid|bft\/order|(bft|ring)\/g[01]{0,32})$/;
const NO_QUORUM = /** @type {Part} */ ({ threshold: 1, members: [], depth: 0 });
const UNKNOWN_NAME = "the name is unknown, or is `none`";
const EDITS = /** @type {const} */ ([
  [/\0[^\0]\0/, ", but it is in UTF-16"], [/^\xef\xbb\xbf/, ", but it has a byte-order mark"],
  [/\r/, ", but its lines end with CRLF"], [/[^\n]$/, ", but its last line does not"],
]);

/**
 * A parsed C2SP tlog-policy, which defines whose signatures count. It can also be a bundle, which
 * has the policies of a service's groups, and no keys of its own.
 *
 * A policy chain gives its newest policy, with the verified `proofs` that lead there from `first`.
 * In a bundle, each part is a chain of its own. A split gives a bundle, in which the chains of both
 * halves begin with the epochs of their parent.
 */
class Policy {
  text = "";
  origin = "";
  keys = /** @type {Map<string, Key>} */ (new Map()); // by "NAME ID", in the policy's order
  names = /** @type {Map<string, Part>} */ (new Map());
  quorum = NO_QUORUM;
  tenantRule = /** @type {TenantRule | undefined} */ (undefined);
  bundled = /** @type {Policy[]} */ ([]);
  proofs = /** @type {EpochProof[]} */ ([]);
  /** The policy or bundle at which the chains of a bundle start. */
  root = /** @type {Policy | undefined} */ (undefined);
  /** A bundle has no epoch, nor has a policy of a later release. */
  epoch = /** @type {number | bigint | undefined} */ (undefined);

  /** @returns {Policy} */
  get first() {
    return this.root ?? this.proofs[0]?.previous ?? this;
  }

  /** @returns {Policy} The newest policy alone, without proofs. */
  get newest() {
    if (this.bundled.some(hasProofs)) return bundleOf(this.bundled.map((it) => it.newest));
    return this.proofs.at(-1)?.policy ?? this;
  }

  /** @returns {string} */
  get chainText() {
    // Both halves have the proofs of their parent, which the text has only once.
    const proofs = [...new Set(this.parts.flatMap((part) => part.proofs.map(({ text }) => text)))];
    return `${CHAIN}policy ${base64(utf8Bytes(this.first.text))}\n${proofs.join("")}`;
  }

  /** @returns {Policy | undefined} The policy of an epoch, if the chain has it. */
  at(/** @type {bigint} */ epoch) {
    const position = Number(epoch - BigInt(this.first.epoch ?? 0));
    return position === 0 ? this.first : this.proofs[position - 1]?.policy;
  }

  /** @returns {Policy} The policy whose members sign a head of this size. */
  covering(/** @type {bigint} */ size) {
    return this.proofs.find((end) => size <= end.size)?.previous ?? this.newest;
  }

  /** Like `covering`, but the new members sign a recovery, which may replace an old entry.
   * @returns {Policy} */
  certifying(/** @type {bigint} */ size) {
    const end = this.proofs.find((it) => it.size === size);
    return end && isRecovery(end) ? end.policy : this.covering(size);
  }

  /** @returns {Policy[]} */
  get parts() {
    return this.bundled.length > 0 ? this.bundled : [this];
  }

  /** @returns {Policy | undefined} The part whose log has or had this origin. */
  forOrigin(/** @type {string} */ origin) {
    return this.parts.find((part) => policiesOf(part).some((it) => it.origin === origin));
  }

  /** It does not check the bundle again, or one captured group could stop all others.
   * @returns {Policy} The same service, with the chains that continue its parts. */
  withParts(/** @type {Policy[]} */ parts) {
    if (this.bundled.length === 0 && parts.length === 1) return parts[0];
    return Object.assign(bundleOf(parts), { root: this.first });
  }

  get group() {
    return this.origin.split("/").at(4);
  }

  /** The origin's NAME, which is the authority in every exchange. */
  get authority() {
    return this.origin.split("/")[0];
  }

  get development() {
    return this.authority.replace(/:[0-9]*$/, "").endsWith(".localhost");
  }
}

/** Parses a policy or a policy chain strictly. The result can be passed to `verify` many times.
 * @type {(text: string | Uint8Array) => Promise<Policy>} */
export async function parsePolicy(text) {
  const isChain = /^[\t\n ]*quorate-policies\/[^\r]*$/.test(frontOf(text, 64));
  return await (isChain ? parseChain(text) : parseSingle(text));
}

/** @type {(text: string | Uint8Array, length: number) => string} */
const frontOf = (text, length) =>
  (typeof text === "string" ? text.slice(0, length) : latin1(text.subarray(0, length)));

async function parseSingle(/** @type {string | Uint8Array} */ text) {
  const bytes = typeof text === "string" ? utf8Bytes(text) : text;
  bytes.length <= MAX.policy || fail("policy-too-long", "the policy has more than 1 MiB");
  const source = utf8(bytes) ?? "";
  const isText = typeof text !== "string" || source === text;
  if (!isText || !source.endsWith("\n") || /^\ufeff|[\x00-\x08\x0b-\x1f\x7f]/.test(source)) {
    const cause = EDITS.find(([pattern]) => pattern.test(latin1(bytes)))?.[1] ?? "";
    fail("policy-malformed", `the policy must be lines of UTF-8 text that end with LF${cause}`);
  }
  return await (source.startsWith(BUNDLE) ? parseBundle(source) : parseLines(source, 1));
}

/** @type {(source: string, firstLine: number) => Promise<Policy>} */
async function parseLines(source, firstLine) {
  const policy = new Policy();
  policy.text = source;
  policy.epoch = epochOf(source);
  const seen = { keys: new Set(), cosigners: new Set(), members: new Set(), lines: {} };
  for (const [at, line] of source.slice(0, -1).split("\n").entries()) {
    const words = line.split(/[ \t]+/).filter((word) => word !== "");
    if (words.length === 0 || words[0].startsWith("#")) continue;
    await policyLine(policy, seen, words, wrongAt(firstLine + at));
  }
  policy.origin !== "" || fail("policy-no-log", "the policy names no log");
  policy.quorum !== NO_QUORUM || fail("policy-quorum", "the policy names no quorum");
  if (policy.group !== undefined) policy.tenantRule = parseTenantRule(policy);
  return policy;
}

/** @type {(line: number) => Wrong} */
const wrongAt = (line) => (code, what) => fail(code, `line ${line}: ${what}`);

/** Returns the rest of each line that starts with `# quorate-KIND/`. The text is one part's.
 * @type {(text: string, kind: string) => string[]} */
function comments(text, kind) {
  const start = `# quorate-${kind}/`;
  return text.split("\n").filter((it) => it.startsWith(start)).map((it) => it.slice(start.length));
}

/** The last file that was given as a policy. Most callers give the same one each time.
 * @type {{ source: string, policy: Policy } | undefined} */
let lastParsed;

/** Parses a policy, unless it is already parsed. */
async function toPolicy(/** @type {PolicyInput} */ policy) {
  if (policy instanceof Policy) return policy;
  if (typeof policy === "string" || isBytes(policy)) {
    if (policy.length > MAX.policy) return await parsePolicy(policy);
    // The copy keeps a caller who reuses the bytes from changing what is remembered.
    const file = typeof policy === "string" ? policy : Uint8Array.from(policy);
    const source = typeof file + frontOf(file, file.length);
    if (lastParsed?.source === source) return lastParsed.policy;
    lastParsed = { source, policy: await parsePolicy(file) };
    return lastParsed.policy;
  }
  const hasChanged = (policy.parts ?? [policy]).some(({ epoch }) => epoch);
  return await parsePolicy(hasChanged ? policy.chainText ?? policy.text : policy.text);
}

/** @type {(policy: Policy, seen: Seen, words: string[], wrong: Wrong) => Done} */
async function policyLine(policy, seen, words, wrong) {
  const [kind, name, ...rest] = words;
  const define = (/** @type {Part} */ value) => {
    if (name === "none" || policy.names.has(name)) {
      wrong("policy-name", "the name is already used, or is reserved");
    }
    policy.names.set(name, value);
  };
  seen.lines[kind] = (seen.lines[kind] ?? 0) + 1;
  if (kind === "log" && [2, 3].includes(words.length)) {
    const key = await policyKey(policy, seen, name, LOG, wrong);
    if (!ORIGIN.test(key.name) || (policy.origin || key.name) !== key.name) {
      wrong("policy-origin", "the log's name is not an origin, or differs from an earlier one");
    }
    policy.origin = key.name;
  } else if (kind === "witness" && [3, 4].includes(words.length)) {
    const key = await policyKey(policy, seen, rest[0], COSIGNER, wrong);
    seen.cosigners.has(key.name) && wrong("policy-name", "the cosigner's name is repeated");
    seen.cosigners.add(key.name);
    define({ key, depth: 0 });
  } else if (kind === "group" && words.length >= 4) {
    define(policyGroup(policy, seen, rest, wrong));
  } else if (kind === "quorum" && words.length === 2) {
    const part = policy.names.get(name) ?? wrong("policy-unknown-name", UNKNOWN_NAME);
    policy.quorum === NO_QUORUM || wrong("policy-quorum", "the quorum is already defined");
    policy.quorum = part;
  } else {
    wrong("policy-malformed", "expected a log, witness, group or quorum line");
  }
  seen.lines[kind] <= MAX.lines || wrong("policy-too-many", "over 1024 lines of one kind");
}

/** @type {(policy: Policy, seen: Seen, words: string[], wrong: Wrong) => Part} */
function policyGroup(policy, seen, [stated, ...members], wrong) {
  const counts = new Map([["any", 1n], ["all", BigInt(members.length)]]);
  const threshold = counts.get(stated) ?? number(stated);
  if (threshold === undefined || threshold < 1n || threshold > BigInt(members.length)) {
    wrong("policy-threshold", "the threshold must be between 1 and the number of members");
  }
  const parts = members.map((member) => {
    const part = policy.names.get(member) ?? wrong("policy-unknown-name", UNKNOWN_NAME);
    seen.members.has(member) && wrong("policy-member-twice", "the member is already in a group");
    seen.members.add(member);
    return part;
  });
  const depth = 1 + Math.max(...parts.map((part) => part.depth));
  depth <= MAX.nesting || wrong("policy-nesting", "groups nest too deeply");
  return { threshold: Number(threshold), members: parts, depth };
}

/** Parses `NAME+ID+BASE64`. The key must be valid, of the given kind, and not a duplicate.
 * @type {(policy: Policy, seen: Seen, text: string, kind: number, wrong: Wrong) => Promise<Key>} */
async function policyKey(policy, seen, text, kind, wrong) {
  const malformed = () => wrong("key-malformed", "not a verifier key of the form NAME+ID+BASE64");
  const [name, rest] = splitOnce(text, "+");
  const [stated, encoded] = splitOnce(rest ?? "", "+");
  const material = unbase64(encoded ?? "") ?? malformed();
  if (!isKeyName(name) || material.length === 0) malformed();
  if (material[0] !== LOG && material[0] !== COSIGNER) {
    wrong("key-type", "the verifier key's type is neither 0x01 nor 0x04");
  }
  if (material.length !== 33) malformed();
  const bytes = material.subarray(1);
  const hash = await sha256(utf8Bytes(`${name}\n`), material);
  const id = hex(hash.subarray(0, 4));
  id === stated || wrong("key-id", "the verifier key's id is wrong");
  material[0] === kind || wrong("key-type", "the key has the wrong type");
  isSoundPoint(bytes) || wrong("key-weak", "the key is weak");
  if (seen.keys.has(hex(bytes)) || policy.keys.has(`${name} ${id}`)) {
    wrong("key-twice", "the key is repeated");
  }
  seen.keys.add(hex(bytes));
  const key = { name, id, kind, key: bytes };
  policy.keys.set(`${name} ${id}`, key);
  return key;
}

/** @type {(part: Part, signed: Set<Key>) => boolean} */
function isSatisfied(part, signed) {
  if ("key" in part) return signed.has(part.key);
  return part.members.filter((member) => isSatisfied(member, signed)).length >= part.threshold;
}

const cosignersOf = (/** @type {Policy} */ { keys }) =>
  [...keys.values()].filter((key) => key.kind === COSIGNER);

/** @type {(part: Part) => Key[]} */
const witnessesOf = (part) => ("key" in part ? [part.key] : part.members.flatMap(witnessesOf));

// ---- Sharded groups --------------------------------------------------------------------------

const BUNDLE = "quorate-groups/1\n";
const TENANT_LINE = /^1 (?:path (\/(?:(?!\.\.?\/)[\w.~-]+\/)*)\{tenant\}|header ([a-z][a-z\d-]*))$/;
const SHARED_LINE = /^1 (\/[!"$-)+->@-~]*\*?)$/;

/** Returns whether the policy is that of a group which owns only some of the tenants. */
const hasShard = (/** @type {Policy} */ { group = "" }) => /^g[01]/.test(group);

const shardRule = (/** @type {Policy} */ it) => (hasShard(it) ? it.tenantRule : undefined);

/** Returns whether a log is the other one, or descends from it. A split extends the origin.
 * @type {(origin: string, other: string) => boolean} */
const isWithin = (origin, other) => origin.startsWith(other);

/** @type {(origin: string, other: string) => boolean} */
const overlaps = (origin, other) => isWithin(origin, other) || isWithin(other, origin);

/** Selects the owner's chain, or else any: before the first split, no tenant was needed. So
 * `ownerOf` must still check the policy that is taken from it.
 * @type {(policy: Policy, request: SentRequest) => Promise<Policy>} */
const chainFor = async (policy, request) => (await findOwner(policy, request)) ?? policy.parts[0];

/** Selects the part that must prove the response, so that no group can answer for another.
 * @type {(policy: PolicyInput, request: SentRequest) => Promise<Policy>} */
async function ownerOf(policy, request) {
  return (await findOwner(await toPolicy(policy), request)) ??
    fail("origin-differs", "the request has no tenant that a group of the policy owns");
}

/** @type {(policy: Policy, request: SentRequest) => Promise<Policy | undefined>} */
async function findOwner({ parts }, request) {
  const [first] = parts;
  if (!hasShard(first)) return first;
  const tenant = first.tenantRule && tenantOf(first.tenantRule, request);
  if (tenant === undefined) return undefined;
  const name = await smallestGroup(tenant);
  return parts.find(({ group }) => group && name.startsWith(group));
}

/** Returns a name of 32 bits, which begins with the name of the tenant's owner. */
async function smallestGroup(/** @type {string} */ tenant) {
  // Programs may read `A` as `a`, and `007` as 7.
  const hash = await sha256(ascii(lowerAscii(tenant).replace(/^0+/, "")));
  return `g${new DataView(hash.buffer).getUint32(0).toString(2).padStart(32, "0")}`;
}

/** Returns the request's tenant, with one character per byte.
 * @type {(rule: TenantRule, request: SentRequest) => string | undefined} */
function tenantOf({ prefix, header, shared }, { path, fields }) {
  const inPath = path.startsWith(prefix) ? path.slice(prefix.length).split("/", 1) : [];
  const [raw = "", ...more] = header === undefined ? inPath : valuesOf(fields, header);
  const isShared = shared.some((route) =>
    (route.endsWith("*") ? path.startsWith(route.slice(0, -1)) : path === route));
  if (more.length > 0 || (raw === "" && !isShared)) return undefined;
  return raw.replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
}

/** @type {(policy: Policy) => TenantRule | undefined} */
function parseTenantRule(policy) {
  const [rules, routes] = [comments(policy.text, "tenant"), comments(policy.text, "shared")];
  if (rules.length === 0 && routes.length === 0 && !hasShard(policy)) return undefined;
  rules.length === 1 || fail("policy-malformed", "the tenant line is missing or repeated");
  const malformed = () =>
    fail("policy-malformed", "a tenant line or a shared route is malformed or unknown");
  const [, prefix = "", header] = TENANT_LINE.exec(rules[0]) ?? malformed();
  if (REQUEST_HEADERS.includes(header)) malformed();
  return { prefix, header, shared: routes.map((it) => SHARED_LINE.exec(it)?.[1] ?? malformed()) };
}

async function parseBundle(/** @type {string} */ text) {
  const [front, ...sections] = text.split(/(?<=\n)policy /);
  let line = 2;
  if (front !== BUNDLE || sections.length === 0) {
    wrongAt(line)("policy-malformed", "expected `policy GROUP`");
  }
  const bundled = [];
  for (const section of sections) {
    const [[name, source = ""], wrong] = [splitOnce(section, "\n"), wrongAt(line)];
    source !== "" || wrong("policy-malformed", "the part is empty");
    const part = await parseLines(source, line + 1);
    part.group === name || wrong("policy-origin", "the part's origin does not end in this name");
    bundled.push(part);
    line += source.split("\n").length;
  }
  checkOneService(bundled);
  haveDistinctKeys(bundled) || fail("key-twice", "two groups have the same key");
  return bundleOf(bundled);
}

function haveDistinctKeys(/** @type {Policy[]} */ parts) {
  const keys = parts.flatMap((part) => [...part.keys.values()].map(({ key }) => hex(key)));
  return new Set(keys).size === keys.length;
}

/** @type {(bundled: Policy[]) => Policy} */
function bundleOf(bundled) {
  const text = bundled.reduce((front, it) => `${front}policy ${it.group}\n${it.text}`, BUNDLE);
  const origin = bundled[0].origin.split("/", 4).join("/");
  return Object.assign(new Policy(), { text, origin, bundled });
}

/** Checks that the parts are all the groups of one chain. */
function checkOneService(/** @type {Policy[]} */ parts) {
  const refuse = (/** @type {string} */ what) => fail("policy-origin", what);
  const modelOf = (/** @type {Policy} */ { origin }) => origin.split("/")[3];
  const rules = comments(parts[0].text, "rules");
  if (rules.length !== 1 || rules[0] === "1") refuse("groups need rules 2 or later");
  areEqual(parts.map(({ origin, text }) => [origin.split("/", 3), comments(text, "rules")])) ||
    refuse("the groups differ in their service, chain or rules");
  const hasOrder = parts.at(-1)?.group === "order";
  hasOrder === (modelOf(parts[0]) === "ring") ||
    refuse("`order` must be last, and only `ring` has it");
  const owners = hasOrder ? parts.slice(0, -1) : parts;
  areEqual(owners.map((part) => [modelOf(part), part.tenantRule])) ||
    refuse("the groups differ in their fault model, tenant line or shared routes");
  const unowned = "the groups must ascend, and give every tenant exactly one owner";
  let owned = 0;
  for (const { group = "" } of owners) {
    // A group owns a range of 32-bit hashes, which must start where the previous one ends.
    const bits = group.slice(1);
    if (group === "order" || parseInt(bits.padEnd(32, "0"), 2) !== owned) refuse(unowned);
    owned += 2 ** (32 - bits.length);
  }
  owned === 2 ** 32 || refuse(unowned);
}

// ---- Policy chains ---------------------------------------------------------------------------

const CHAIN = "quorate-policies/1\n";
const CHAIN_BYTES_MAX = 16 << 20;
const CHAIN_START = /^quorate-policies\/1\npolicy (.*)\n(?=end |$)/;
const SUCCESSOR = "policy (.*)\nconfig (.*)\n";
const EPOCH_PROOF =
  new RegExp(`^end (next|recover|split) (.*)\ncertificate (.*)\n${SUCCESSOR}(?:${SUCCESSOR})?`);
/** This bounds how many groups a captured one can make a client follow. */
const SPLITS_MAX = 10;
const MEMBERSHIP_LINE = /^1 ((\S+) (?:next|recover|split) (\S+) (\S+))((?: r(?:0|[1-9]\d{0,4}))*)$/;

const failChain = () => fail("policy-chain-malformed", "the policy chain is malformed, or from " +
  "a later release; an editor must not wrap, indent or pad its lines");

const hasProofs = (/** @type {Policy} */ { proofs }) => proofs.length > 0;
const isRecovery = (/** @type {EpochProof} */ { text }) => text.startsWith("end recover ");

/** @type {(chain: Policy) => Policy[]} */
const policiesOf = ({ first, proofs }) => [first, ...proofs.map(({ policy }) => policy)];

/** Checks only that the chain follows from its own first policy, so the text must be trusted. */
async function parseChain(/** @type {string | Uint8Array} */ text) {
  const [, encoded] = CHAIN_START.exec(frontOf(text, CHAIN_BYTES_MAX)) ?? failChain();
  const root = await policyInChain(unbase64(encoded) ?? failChain());
  const [chains, source] = [[...root.parts], frontOf(text, text.length)];
  const splits = source.match(/\nend split /g)?.length ?? 0;
  text.length <= CHAIN_BYTES_MAX * (chains.length + splits) ||
    fail("policy-too-long", "the policy chain has over 16 MiB per group");
  let at = 0;
  for (const lines of proofLines(source)) {
    const [, , origin] = lines;
    // The groups come in order, so that a chain has only one text.
    while ((chains[at] ?? failChain()).origin !== origin) at += 1;
    chains.splice(at, 1, ...(await branches(chains[at], lines)));
  }
  return root.withParts(chains);
}

/** @type {(first: Policy, proofs: EpochProof[]) => Policy} */
const withProofs = (first, proofs) =>
  Object.assign(new Policy(), proofs.at(-1)?.policy ?? first, { proofs });

async function policyInChain(/** @type {Uint8Array} */ bytes) {
  const policy = await parseSingle(bytes);
  return policy.parts.some(({ epoch }) => epoch === undefined) ? failChain() : policy;
}

/** Yields the text of each epoch proof, followed by its values. */
function* proofLines(/** @type {string} */ chain) {
  const [start] = CHAIN_START.exec(chain) ?? failChain();
  for (let rest = chain.slice(start.length); rest !== ""; ) {
    const lines = EPOCH_PROOF.exec(rest) ?? failChain();
    yield lines.filter((it) => it !== undefined);
    rest = rest.slice(lines[0].length);
  }
}

/** Checks the end of a chain's newest epoch. Returns the longer chain, or two at a split.
 * @type {(chain: Policy, lines: string[]) => Promise<Policy[]>} */
async function branches({ first, proofs, newest: previous }, [text, kind, origin, ...encoded]) {
  const [wire, ...values] = encoded.map((it) => unbase64(it) ?? failChain());
  const [texts, configs] = [0, 1].map((rest) => values.filter((_, at) => at % 2 === rest));
  if (origin !== previous.origin || texts.length !== (kind === "split" ? 2 : 1)) failChain();
  if (configs.some((it) => utf8(it) === undefined)) failChain();
  const [end, epoch] = [parseEndCertificate(wire), BigInt(previous.epoch ?? failChain())];
  const refuse = (/** @type {string} */ reason) =>
    fail("policy-chain-invalid", `the end of epoch ${epoch} is invalid: ${reason}`);
  const isEnd = end.epoch === epoch && end.size > (proofs.at(-1)?.size ?? 0n);
  (isEnd && (await namesPolicies(end, texts))) ||
    refuse("the certified entry does not name the next policy");
  const signing = kind === "recover" ? await policyInChain(texts[0]) : previous;
  (await isCertified(end, signing)) || refuse("no quorum has certified it");
  const policies = [];
  for (const [at, config] of configs.entries()) {
    const policy = await policyInChain(texts[at]);
    const { stated, exempt = [] } = membershipOf(policy.text) ?? {};
    const digests = [await digestOf(previous), base64(await sha256(config))];
    stated === [epoch + 1n, kind, ...digests].join(" ") ||
      refuse("the next policy names another epoch, kind, policy or config");
    ascendBelow(exempt, cosignersOf(policy).length) ||
      refuse("the next policy exempts an unknown replica");
    policies.push(policy);
  }
  if (kind === "split") checkHalves(previous, policies, refuse);
  else isSameLog(previous, policies[0]) || refuse("the next policy has another origin or tenants");
  const { size, root, time } = end;
  return policies.map((policy) =>
    withProofs(first, [...proofs, { size, root, time, previous, policy, text }]));
}

const digestOf = async (/** @type {Policy} */ { text }) => base64(await sha256(utf8Bytes(text)));

/** @type {(previous: Policy, next: Policy) => boolean} */
const isSameLog = (previous, next) =>
  next.keys.size > 0 && areEqual([previous, next].map((it) => [it.origin, shardRule(it)]));

/** Checks the policies of a split (rule `parent-appoints`). A plain policy is the group `g`.
 * @type {(parent: Policy, halves: Policy[], refuse: (reason: string) => never) => void} */
function checkHalves(parent, halves, refuse) {
  (parent.group ?? "g").slice(1).length < SPLITS_MAX || refuse("this group cannot split");
  // No valid origin extends that of `order`, or of a plain `hybrid` policy.
  const stem = parent.group ? parent.origin : `${parent.origin}/g`;
  halves.every(({ origin }, bit) => origin === `${stem}${bit}`) ||
    refuse("the next policies are not those of the group's two halves, in order");
  const all = [parent, ...halves];
  const rules = all.map(({ text }) => comments(text, "rules"));
  const keepsRules = rules[0].length === 1 && rules[0][0] !== "1" && areEqual(rules);
  (keepsRules && areEqual(all.filter(hasShard).map(shardRule))) ||
    refuse("the halves must keep the group's tenant lines, and its rules of 2 or later");
  haveDistinctKeys(halves) || refuse("the halves share a key");
}

/** Reads the wire form of the certificate of an epoch's last slot. */
function parseEndCertificate(/** @type {Uint8Array} */ wire) {
  let at = 0;
  const take = (/** @type {number} */ length) =>
    (at + length <= wire.length ? wire.subarray(at, (at += length)) : failChain());
  const takeCount = () => Number(littleEndian(take(4)));
  const takeList = (/** @type {number} */ width) => {
    const [length, start] = [takeCount(), at];
    take(length * width);
    return Array.from({ length }, (_, it) => wire.subarray(start + it * width).subarray(0, width));
  };
  const [size, root, cosignatures] = [littleEndian(take(8)), base64(take(32)), takeList(66)];
  const [entry, path, record] = [latin1(take(takeCount())), takeList(32), take(128)];
  at === wire.length || failChain();
  const [nextIndex, epoch, time] = [8, 16, 24].map((it) => littleEndian(record.slice(it, it + 8)));
  return { size, root, cosignatures, entry, path, record, nextIndex, epoch, time };
}

/** Returns whether the head's last entry names these policies and the state record.
 * @type {(end: ReturnType<typeof parseEndCertificate>, texts: Uint8Array[]) => Promise<boolean>} */
async function namesPolicies(end, texts) {
  const digests = await Promise.all(texts.map((it) => sha256(it)));
  const named = texts.length > 1 ? await sha256(ascii("quorate-split/1"), ...digests) : digests[0];
  const index = end.size - 1n;
  const entry = `quorate-policy/1\nindex ${index}\nepoch ${end.epoch}\ntime ${end.time}\n` +
    `state ${await contentDigest(end.record)}\npolicy sha-256=:${base64(named)}:\n`;
  if (entry !== end.entry || end.nextIndex !== end.size || (index | end.time) >> 63n) return false;
  const root = await rootOfPath(await sha256([0], ascii(entry)), { ...end, index });
  return root !== undefined && base64(root) === end.root;
}

/** @type {(end: ReturnType<typeof parseEndCertificate>, policy: Policy) => Promise<boolean>} */
async function isCertified({ size, root, cosignatures, record, time }, policy) {
  const [keys, ids] = [cosignersOf(policy), cosignatures.map(([low, high]) => low + 256 * high)];
  const digest = await sha256(utf8Bytes(policy.text));
  const engine = await sha256(ascii("quorate-engine-state/1"), digest);
  if (hex(engine) !== hex(record.subarray(96)) || !ascendBelow(ids, keys.length)) return false;
  const message = `cosignature/v1\ntime ${time / 1000n}\n${policy.origin}\n${size}\n${root}\n`;
  for (const [at, id] of ids.entries()) {
    if (!(await isSigned(keys[id].key, ascii(message), cosignatures[at].subarray(2)))) return false;
  }
  return isGlobalQuorum(policy, new Set(ids.map((id) => keys[id])));
}

/** With sites, a majority of them must sign, or one lost site could appoint the next members.
 * @type {(policy: Policy, signed: Set<Key>) => boolean} */
function isGlobalQuorum({ text, quorum }, signed) {
  if (!isSatisfied(quorum, signed)) return false;
  const declared = comments(text, "sites").find((it) => it.startsWith("1 "));
  if (declared === undefined) return true;
  const [count, members] = [number(declared.slice(2)), "members" in quorum ? quorum.members : []];
  const sites = members.filter((it) => "members" in it && isSatisfied(it, signed));
  return count !== undefined && sites.length > count / 2n;
}

/** Parses the only `# quorate-membership/1 EPOCH KIND PREVIOUS CONFIG`, and its exempt ids. */
function membershipOf(/** @type {string} */ text) {
  const line = MEMBERSHIP_LINE.exec(comments(text, "membership").join("\n"));
  if (line === null) return undefined;
  const [, stated, digits, previous, config, ids] = line;
  const [epoch, exempt] = [number(digits), ids.split(" r").slice(1).map(Number)];
  const isValid = [previous, config].every((it) => unbase64(it)?.length === 32);
  return epoch && isValid && ascendBelow(exempt, 1 << 16) ? { epoch, stated, exempt } : undefined;
}

function epochOf(/** @type {string} */ text) {
  const line = membershipOf(text);
  return comments(text, "membership").length === 0 ? 0 : line && plain(line.epoch);
}

/** @type {(ids: number[], bound: number) => boolean} */
const ascendBelow = (ids, bound) => ids.every((id, at) => id < (ids[at + 1] ?? bound));

const namedEpoch = (/** @type {ReceivedResponse} */ { fields }) =>
  number(valuesOf(fields, "quorate-epoch").join()) ?? 0n;

/** A retry proves an entry under a later head, but no policy counts for a later epoch.
 * @type {(chain: Policy, named: bigint, proof: string) => Policy} */
function policyOfProof(chain, named, proof) {
  const policy = chain.certifying(parseProof(proof).size);
  return (policy.epoch ?? 0) >= named ? policy : chain.at(named) ?? chain.newest;
}

/** @type {(chain: Policy, signing: Policy) => { ended: boolean }} */
const endedMark = (chain, signing) => ({ ended: signing !== chain.newest });

/** Refuses what a policy has signed beyond its end. `time` is the agreed time, if any.
 * @type {(chain: Policy, signing: Policy, entry: { index: Count, time?: Count }) => void} */
function checkWithinEpoch({ proofs }, { epoch }, { index, time }) {
  const end = proofs.find(({ previous }) => previous.epoch === epoch);
  if (end === undefined) return;
  const ended = `the signers' epoch ${epoch} ended with entry ${end.size - 1n}`;
  index < end.size - 1n || fail("epoch-ended", `${ended}, but the proof is for entry ${index}`);
  time === undefined || time <= end.time ||
    fail("epoch-ended", `${ended}, before the proof's time`);
}

// ---- Served chains ---------------------------------------------------------------------------

/** Quorums have certified two ends of this `epoch` of the group with this `origin`. */
class Fork extends NotVerified {
  constructor(/** @type {Policy} */ { epoch = 0, origin }) {
    super("policy-fork",
      `epoch ${epoch} has two different certified ends: more than f of its keys are compromised`);
    this.origin = origin;
    this.epoch = epoch;
  }

  /** A fork stops its group and the halves of that, until a recovery. */
  stops(/** @type {Policy} */ { origin, proofs }) {
    const isSettled = proofs.some((it) => isRecovery(it) && (it.policy.epoch ?? 0) > this.epoch);
    return isWithin(origin, this.origin) && !isSettled;
  }
}

/**
 * Adds what an untrusted text proves about the request's group, and about the ordering group. It
 * ignores what is invalid, because any gateway can serve that. `given` is the user's policy.
 * @type {(known: Policy, request: SentRequest, served: string, given?: Policy) =>
 *   Promise<{ policy: Policy, fork?: Fork }>}
 */
async function mergeChain(known, request, served, given = known) {
  const [sequel, chain] = [new Sequel(known, given, served), await chainFor(known, request)];
  const ordering = known.parts.find((it) => it.group === "order" && it !== chain);
  const isOrderValid = ordering !== undefined && (await sequel.extend(ordering));
  await sequel.extend(chain);
  if (isOrderValid) await sequel.adoptRecoveries(chain.origin).catch(ignoreInvalid);
  return { policy: known.withParts(sequel.parts), fork: sequel.fork };
}

function ignoreInvalid(/** @type {unknown} */ error) {
  if (!(error instanceof NotVerified)) throw error;
}

/** The chains of all groups, while one served text is read. */
class Sequel {
  fork = /** @type {Fork | undefined} */ (undefined);

  /**
   * @param {Policy} known
   * @param {Policy} given
   * @param {string} served
   */
  constructor(known, given, served) {
    this.parts = known.parts;
    this.given = new Set(given.parts.map(({ text }) => text));
    this.served = served;
  }

  /** Returns whether the text is valid for this part. */
  async extend(/** @type {Policy} */ chain) {
    // The user or the ordering group has vouched for each recovery in a known chain.
    const trusted = chain.proofs.filter((it) => isRecovery(it) || this.given.has(it.policy.text));
    const { epoch = 0 } = trusted.at(-1)?.policy ?? chain.first;
    this.fork = undefined;
    try {
      this.#replace(chain.origin, await extended(chain, BigInt(epoch), this.served));
      return true;
    } catch (error) {
      if (error instanceof Fork) this.fork = error;
      ignoreInvalid(error);
      return false;
    }
  }

  /** Takes the recoveries that the ordering group names for a shard (rule `one-successor`). */
  async adoptRecoveries(/** @type {string} */ origin) {
    const named = replacements(this.parts[this.parts.length - 1], origin);
    const untried = new Map(named.map(({ digest }, at) => [digest, at]));
    for (const lines of proofLines(this.served)) {
      const [, kind, lost, , policy] = lines;
      if (untried.size === 0 || kind !== "recover" || !overlaps(lost, origin)) continue;
      const digest = base64(await sha256(unbase64(policy) ?? []));
      const at = untried.get(digest);
      untried.delete(digest);
      if (at === undefined || named[at].origin !== lost) continue;
      const thisOrLater = named.slice(at).filter((it) => overlaps(it.origin, lost));
      const held = await Promise.all(thisOrLater.map((it) => this.#holds(it)));
      if (!held.includes(true)) await this.#adopt(lost, lines).catch(ignoreInvalid);
    }
  }

  /** Drops any rival of the recovery, with its successors. */
  async #adopt(/** @type {string} */ lost, /** @type {string[]} */ lines) {
    const chain = await withRecovery(this.#overlapping(lost), lines, this.served);
    this.#replace(lost, [chain]);
    await this.extend(chain);
  }

  async #holds(/** @type {{ origin: string, digest: string }} */ { origin, digest }) {
    const policies = policiesOf(this.#overlapping(origin));
    return (await Promise.all(policies.map(digestOf))).includes(digest);
  }

  #overlapping(/** @type {string} */ origin) {
    return this.parts.find((it) => overlaps(it.origin, origin)) ?? failChain();
  }

  #replace(/** @type {string} */ origin, /** @type {Policy[]} */ chains) {
    this.parts = [...this.parts.filter((it) => !isWithin(it.origin, origin)), ...chains]
      .sort(({ group: one = "" }, { group: other = "" }) => (one < other ? -1 : 1));
  }
}

/** Reads the ordering group's policy, oldest line first. Malformed lines say nothing.
 * @type {(ordering: Policy, anyOrigin: string) => { origin: string, digest: string }[]} */
const replacements = ({ text }, anyOrigin) => comments(text, "replaced").flatMap((line) => {
  const [, group, digest] = /^1 (g[01]{0,32}) (.*)$/.exec(line) ?? [];
  return group ? [{ origin: [...anyOrigin.split("/", 4), group].join("/"), digest }] : [];
});

/** Returns the chain that ends with a recovery, instead of any rival in the known one.
 * @type {(known: Policy, lines: string[], served: string) => Promise<Policy>} */
async function withRecovery(known, lines, served) {
  const [[, , origin], epoch] = [lines, endedEpoch(lines)];
  const direct = await branches(through(known, epoch), lines).catch(ignoreInvalid);
  if (direct) return direct[0];
  // A rival may have branched off in an earlier epoch.
  const beginning = beginningOf(known, origin);
  const [rebuilt] = await extended(through(known, beginning), beginning, served);
  const [{ first, proofs }] = await branches(through(rebuilt, epoch), lines);
  // The recovery vouches for the earlier policies, but only old keys vouch for their end heads.
  const kept = new Map(known.proofs.map((it) => [it.policy.text, it]));
  return withProofs(first, proofs.map((it) => kept.get(it.policy.text) ?? it));
}

/** Returns a group's first known epoch, or that of its last recovery.
 * @type {(chain: Policy, origin: string) => bigint} */
function beginningOf(chain, origin) {
  const recovered = chain.proofs.filter(isRecovery).map(({ policy }) => policy).reverse();
  const own = [...recovered, ...policiesOf(chain)].find((it) => it.origin === origin);
  return BigInt(own?.epoch ?? failChain());
}

/**
 * Returns the chain with its later epochs, or the chains of the groups that it split into. It
 * checks nothing before the trusted epoch. Earlier keys could otherwise stop the client with a
 * rival proof or a forged end head, and any gateway could waste its time.
 * @type {(chain: Policy, trustedEpoch: bigint, served: string) => Promise<Policy[]>}
 */
async function extended(chain, trustedEpoch, served) {
  const [chains, recovered] = [new Map([[chain.origin, chain]]), new Set()];
  let wanted = trustedEpoch;
  for (const lines of proofLines(served)) {
    const [, kind, origin] = lines;
    const ending = chains.get(origin);
    if (!(ending || isWithin(chain.origin, origin)) || recovered.has(origin)) continue;
    const epoch = endedEpoch(lines);
    if (epoch < wanted) continue;
    if (kind === "recover") {
      // Anybody can make a recovery, and so also the proofs that follow it.
      recovered.add(origin);
    } else if (epoch < (chain.epoch ?? 0)) {
      await checkSameEnd(chain, epoch, lines);
      wanted = epoch + 1n;
    } else if (ending) {
      chains.delete(origin);
      for (const it of await branches(ending, lines)) chains.set(it.origin, it);
    }
  }
  return [...chains.values()];
}

/** @type {(chain: Policy, epoch: bigint, lines: string[]) => Done} */
async function checkSameEnd(chain, epoch, lines) {
  const at = Number(epoch - BigInt(chain.first.epoch ?? 0));
  const { text, size, root, previous } = chain.proofs[at];
  if (lines[0] === text) return;
  // Replicas hold different cosignatures for one head.
  const [{ proofs }] = await branches(through(chain, epoch), lines);
  if (proofs[at].size !== size || proofs[at].root !== root) throw new Fork(previous);
}

/** Returns the epoch that an unverified proof claims to end. */
const endedEpoch = (/** @type {string[]} */ [, , , wire]) =>
  parseEndCertificate(unbase64(wire) ?? failChain()).epoch;

/** Returns the chain without the proofs that lead beyond an epoch.
 * @type {(chain: Policy, epoch: bigint) => Policy} */
const through = ({ first, proofs }, epoch) =>
  withProofs(first, proofs.filter(({ policy }) => (policy.epoch ?? 0) <= epoch));

// ---- Saved files -----------------------------------------------------------------------------

/** Parses `request.http`. */
export function parseRequest(/** @type {Uint8Array} */ file) {
  const { start, fields, body } = messageParts(file);
  const [, method, path, query] =
    /^([!#$%&'*+.^_`|~A-Za-z0-9-]+) (\/[!-"$->@-~]*)(\?[!-"$-~]*)? HTTP\/1\.1$/.exec(start) ??
    fail("file-start-line", "the request line is not HTTP/1.1 in origin form");
  valuesOf(fields, "host").length === 1 || fail("file-host", "a request needs exactly one Host");
  checkLength(fields, body);
  return { method, path, query: query ?? "?", fields, body };
}

/** Parses `response.http`, which is the response to a request with this method.
 * @type {(file: Uint8Array, method: string) => ReceivedResponse} */
export function parseResponse(file, method) {
  const { start, fields, body } = messageParts(file);
  const [, digits] = /^HTTP\/1\.1 ([0-9]{3}) /.exec(start) ??
    fail("file-start-line", "the status line is not HTTP/1.1");
  digits.startsWith("1") && fail("file-interim", "an interim response was saved");
  /^[2-5]/.test(digits) || fail("file-start-line", `invalid status: ${digits}`);
  const status = Number(digits);
  if (hasBody(method, status)) checkLength(fields, body);
  else if (body.length > 0 || valuesOf(fields, "content-length").length > 1) failLength();
  return { status, fields, body };
}

function messageParts(/** @type {Uint8Array} */ file) {
  const end = file.findIndex((byte, at) =>
    byte === 13 && file[at + 1] === 10 && file[at + 2] === 13 && file[at + 3] === 10);
  end >= 0 || fail("file-truncated", "the header section does not end");
  // Latin-1 preserves bytes outside ASCII. A later check refuses them in covered headers.
  const lines = latin1(file.subarray(0, end)).split("\r\n");
  const malformed = () => fail("file-header-line", "a header line is malformed");
  if (lines.some((line) => /[\x00-\x08\x0a-\x1f\x7f]/.test(line))) malformed();
  /** @type {Fields} */
  const fields = lines.slice(1).map((line) => {
    const [name, value] = splitOnce(line, ":");
    return value !== undefined && TOKEN.test(name) ? [name, trimmed(value)] : malformed();
  });
  if (valuesOf(fields, "transfer-encoding").length > 0) {
    fail("file-transfer-encoding", "a saved file must not have Transfer-Encoding");
  }
  return { start: lines[0], fields, body: file.slice(end + 4) };
}

/** @type {(fields: Fields, body: Uint8Array) => void} */
function checkLength(fields, body) {
  const values = valuesOf(fields, "content-length");
  const length = values.length === 0 ? 0n : number(values[0]);
  if (values.length > 1 || length !== BigInt(body.length)) failLength();
}

// ---- Strict Ed25519 --------------------------------------------------------------------------

const P = 2n ** 255n - 19n;
const L = 2n ** 252n + 27742317777372353535851937790883648493n;
const D = 0x52036cee2b6ffe738cc740797779e89800700a4d4141d8ab75eb4dca135978a3n;
const EIGHTH = 0x7a03ac9277fdc74ec6cc392cfa53202a0f67100d760b3cba4fd84d3d706a17c7n;

/** The y coordinates of the eight points of small order. Anyone can sign for these keys. */
const SMALL_ORDER = [0n, 1n, P - 1n, EIGHTH, P - EIGHTH];

/** Returns whether the bytes canonically encode a curve point that is not of small order. */
function isSoundPoint(/** @type {Uint8Array} */ bytes) {
  const y = strictY(bytes);
  if (y === undefined) return false;
  // x^2 = (y^2 - 1) / (d y^2 + 1) is solvable exactly if numerator times denominator is a square.
  const square = y * y;
  return isSquare(((square - 1n) * (D * square + 1n)) % P);
}

/** Returns a point's y coordinate, unless it is not canonical, or of small order. */
function strictY(/** @type {Uint8Array} */ bytes) {
  const y = littleEndian(bytes) & (2n ** 255n - 1n);
  return y < P && !SMALL_ORDER.includes(y) ? y : undefined;
}

/** For the bytes of each key in use: WebCrypto's key, and the results of its last signatures.
 * @type {WeakMap<Uint8Array, { imported: CryptoKey, results: Map<string, Promise<boolean>> }>} */
const usedKeys = new WeakMap();
const RESULTS_MAX = 8;

/**
 * Verifies a signature. Libraries disagree about points of small order, non-canonical encodings and
 * large S. So this checks those cases itself, and leaves only the rest to WebCrypto.
 * @type {(key: Uint8Array, message: Uint8Array, signature: Uint8Array) => Promise<boolean>}
 */
async function isSigned(key, message, signature) {
  const isStrict = littleEndian(signature.subarray(32)) < L;
  if (signature.length !== 64 || !isStrict || !strictY(signature.subarray(0, 32))) return false;
  const used = usedKeys.get(key) ?? { imported: await importKey(key), results: new Map() };
  usedKeys.set(key, used);
  // The responses of one batch have the same signatures.
  const signed = latin1(signature) + latin1(message);
  const result = used.results.get(signed) ??
    nodeCrypto?.verify(null, message, used.imported, signature) ??
    subtle().verify("Ed25519", used.imported, signature.slice(), message.slice());
  if (used.results.size >= RESULTS_MAX) used.results.clear();
  used.results.set(signed, result);
  return await result;
}

async function importKey(/** @type {Uint8Array} */ key) {
  const webCrypto = subtle();
  try {
    return await webCrypto.importKey("raw", key.slice(), "Ed25519", false, ["verify"]);
  } catch (error) {
    // `parsePolicy` has validated the key, so the failure must come from the algorithm.
    return fail("ed25519-unavailable", `this platform's WebCrypto has no Ed25519 (${error})`);
  }
}

function subtle() {
  return globalThis.crypto?.subtle ?? fail("webcrypto-unavailable",
    "WebCrypto is unavailable: load the page over https or from localhost");
}

function littleEndian(/** @type {Uint8Array} */ bytes) {
  return BigInt(`0x${hex(bytes.slice().reverse())}`);
}

/** Returns whether a non-zero number is a square modulo P, using the Jacobi symbol. */
function isSquare(/** @type {bigint} */ number) {
  let [top, bottom, isPositive] = [number, P, true];
  while (top !== 0n) {
    while (!(top & 1n)) {
      top >>= 1n;
      if ([3n, 5n].includes(bottom & 7n)) isPositive = !isPositive;
    }
    if ((top & 3n) === 3n && (bottom & 3n) === 3n) isPositive = !isPositive;
    [top, bottom] = [bottom % top, top];
  }
  return isPositive && bottom === 1n;
}

// ---- Helpers ---------------------------------------------------------------------------------

/** @type {Wrong} */
function fail(code, message) {
  throw new NotVerified(code, message);
}

const failEncoded = () => fail("content-coded", "an encoded body cannot be checked");
const failPartial = () => fail("content-partial", "a partial body cannot be checked");
const failMalformed = (/** @type {string} */ name) =>
  fail("field-malformed", `the header \`${name}\` is malformed`);
const failLength = () => fail("file-content-length", "Content-Length does not match the body");

const areEqual = (/** @type {unknown[]} */ values) =>
  new Set(values.map((value) => JSON.stringify(value))).size === 1;
const isBytes = (/** @type {unknown} */ value) => value instanceof Uint8Array;
/** @type {(method: string, status: number) => boolean} */
const hasBody = (method, status) => method !== "HEAD" && status !== 204 && status !== 304;
const trimmed = (/** @type {string} */ value) =>
  value.replace(/^[\t ]+/, "").replace(/(?<![\t ])[\t ]+$/, "");

/** Returns the trimmed values of all headers with this name.
 * @type {(fields: Fields, name: string) => string[]} */
function valuesOf(fields, name) {
  const named = fields.filter(([it]) => it.length === name.length && lowerAscii(it) === name);
  return named.map(([, value]) => trimmed(value));
}

/** Lowercases only ASCII letters, because some other letters have a lowercase form in ASCII. */
const lowerAscii = (/** @type {string} */ name) =>
  (/[^ -~]/.test(name) ? name.replace(/[A-Z]/g, (it) => it.toLowerCase()) : name.toLowerCase());

/** Returns the value of a header that may occur at most once.
 * @type {(fields: Fields, name: string) => string | undefined} */
function single(fields, name) {
  const values = valuesOf(fields, name);
  values.length < 2 || fail("field-repeated", `the header \`${name}\` is repeated`);
  return values[0];
}

/** @type {(fields: Fields, name: string) => string} */
function required(fields, name) {
  return single(fields, name) ?? fail("field-missing", `the header \`${name}\` is missing`);
}

/** Splits at the first separator. The second part is undefined if there is no separator.
 * @type {(text: string, separator: string) => [string, string?]} */
function splitOnce(text, separator) {
  const at = text.indexOf(separator);
  return at < 0 ? [text] : [text.slice(0, at), text.slice(at + separator.length)];
}

/** Parses a decimal number below 2^63 without leading zeros, signs or spaces. */
function number(/** @type {string} */ text) {
  const value = /^(0|[1-9][0-9]{0,18})$/.test(text) ? BigInt(text) : undefined;
  return value !== undefined && value < 1n << 63n ? value : undefined;
}

const plain = (/** @type {bigint} */ value) =>
  (value <= Number.MAX_SAFE_INTEGER ? Number(value) : value);

/** Checks a C2SP key name: not empty, and without Unicode spaces, `+` or control characters. */
const isKeyName = (/** @type {string} */ name) => /^[^\p{White_Space}+\x00-\x1f]+$/u.test(name);

/** Decodes canonical base64 (padded, with zero pad bits). Returns undefined for other text. */
function unbase64(/** @type {string} */ text) {
  try {
    const decoded = atob(text);
    return btoa(decoded) === text ? ascii(decoded) : undefined;
  } catch {
    return undefined;
  }
}

/** Decodes `:..:`, which is an RFC 8941 byte sequence. */
function byteSequence(/** @type {string} */ value) {
  const hasColons = value.length >= 2 && value.startsWith(":") && value.endsWith(":");
  return hasColons ? unbase64(value.slice(1, -1)) : undefined;
}

function latin1(/** @type {Uint8Array} */ bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 4096) {
    text += Reflect.apply(String.fromCharCode, undefined, bytes.subarray(at, at + 4096));
  }
  return text;
}

const base64 = (/** @type {Uint8Array} */ bytes) => btoa(latin1(bytes));
const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));
const hex = (/** @type {Uint8Array} */ bytes) => bytes.reduce((text, byte) => text + HEX[byte], "");
const utf8Bytes = (/** @type {string} */ text) => new TextEncoder().encode(text);

function ascii(/** @type {string} */ text) {
  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at += 1) bytes[at] = text.charCodeAt(at);
  return bytes;
}

function utf8(/** @type {Uint8Array} */ bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

/** Node's own functions are quicker than its WebCrypto, which waits for another thread. */
const nodeCrypto = Reflect.get(globalThis, "process")?.getBuiltinModule?.("node:crypto");

async function sha256(/** @type {ArrayLike<number>[]} */ ...parts) {
  const joined = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    joined.set(part, at);
    at += part.length;
  }
  const digest = nodeCrypto?.hash("sha256", joined, "buffer") ?? subtle().digest("SHA-256", joined);
  return new Uint8Array(await digest);
}

const contentDigest = async (/** @type {Uint8Array} */ body) =>
  `sha-256=:${base64(await sha256(body))}:`;

/** The functions that the package's other modules build on. */
export const steps = {
  ascii, base64, binding, bindingsOf, bindsHeaders, bindsSigner, boundHeaders, byteSequence,
  checkBoundHeaders, checkEntry, checkFloor, checkHead, checkLines, contentDigest, coverageOf,
  coveredValue, entryFacts, exchangeDigest, exchangeLines, extraHeaders, fail, findOwner, floorOf,
  hex, isFresh, isRead, isSigned, isSoundPoint, number, ownerOf, parseCoverage, parseNote,
  parsePolicy, passingHeaders, plain, REQUEST_HEADERS, requestLines, required, RESPONSE_HEADERS,
  responseLines, rootOfPath, sha256, SIGNER, single, subtle, TOKEN, toPolicy, unbase64,
  uncheckedHeaders, utf8, utf8Bytes, valuesOf,
  CHAIN_BYTES_MAX, chainFor, endedMark, mergeChain, namedEpoch, overlaps, policyOfProof,
  checkWithinEpoch, failMalformed, latin1, parseProof, proofText, signerOf, smallestGroup,
  verifyInPart, verifyUnder,
};

// Asks for reads that are not ordered, and verifies their proofs. See docs/tasks/reads.md.

import { hasLayer2, sentence as loggedSentence } from "./receipt.mjs";
import { Unsendable } from "./transport.mjs";
import { parseRequest, parseResponse, steps } from "./verify.mjs";

/** @import { Exchange, Inputs, Policy, ReadProof, ReceivedResponse, SentRequest, Verdict }
 *   from "../types/index.mjs" */
/** @import { Call, Freshness, Key, Parsed, Part } from "../types/internal.mjs" */

const { fail, isRead, number, plain, required, unbase64, valuesOf } = steps;

const READ = "quorate-read";
export const READ_PROOF = "quorate-read-proof";
const PROOF =
  /^quorate-read-proof\/1\nkind (.+)\nposition (.+)\nreads (.+)\n((?:.+\n){0,63})\n((?:.+\n)+)$/;
const SIGNATURE_LINE = /^\u2014 ([^\p{White_Space}+\x00-\x1f]+) (.+)$/u;
const PROOF_BYTES_MAX = 65536;
const SIGNATURES_MAX = 256;
const COSIGNER = 4;

const malformed = (name = READ_PROOF) =>
  fail("field-malformed", `the header \`${name}\` is malformed`);

export const hasReadProof = (/** @type {ReceivedResponse} */ { fields }) =>
  valuesOf(fields, READ_PROOF).length > 0;

/**
 * Returns the kind's name, and the lowest index at which it may be answered.
 *
 * @param {string} value
 * @returns {{ read: ReadProof["read"], floor: bigint } | undefined}
 */
export function parseKind(value) {
  if (value === "current") return { read: value, floor: 0n };
  const floor = value.startsWith("after=") ? number(value.slice(6)) : undefined;
  return floor === undefined ? undefined : { read: "after", floor };
}

/**
 * Combines `Quorate-Read` and the option, so that neither weakens the other.
 *
 * @param {SentRequest} request
 * @param {string | undefined} option
 * @returns {Freshness}
 */
export function freshnessOf(request, option) {
  /** @type {Freshness} */
  const freshness = { floor: 0n };
  for (const value of [steps.single(request.fields, READ), option]) {
    if (value === undefined) continue;
    const kind = parseKind(value);
    if (kind === undefined) {
      const message = "Quorate-Read must be one value, `current` or `after=N`";
      throw new Unsendable("read-malformed", message);
    }
    if (freshness.read !== "current") freshness.read = kind.read;
    if (kind.floor > freshness.floor) freshness.floor = kind.floor;
  }
  return isRead(request) ? freshness : { floor: 0n };
}

/**
 * Adapts the caller's demand to a request that follows a redirect. That request is ordered, so it
 * sees what the chain has written. Each group counts its own entries, so the floor holds only in
 * the group of the first request.
 *
 * @param {Policy} policy
 * @param {Call} first
 * @param {Call} call
 * @param {Freshness} asked
 * @returns {Promise<Freshness>}
 */
export async function afterRedirect(policy, first, call, { floor }) {
  const parsed = await steps.toPolicy(policy);
  const [from, to] = await Promise.all([first, call].map((it) =>
    steps.findOwner(parsed, { ...it, path: it.url.pathname, query: it.url.search })));
  return { floor: from === to ? floor : 0n };
}

/**
 * Sets `Quorate-Read`, or removes it from a request that has to be ordered.
 *
 * @param {Policy} policy
 * @param {SentRequest} request Its header names are in lower case.
 * @param {Freshness} freshness
 * @param {boolean} isAllowed Whether the client has just generated the key, and will not sign.
 * @returns {Promise<SentRequest>}
 */
export async function withRead(policy, request, { read, floor }, isAllowed) {
  const fields = request.fields.filter(([name]) => name !== READ);
  const isSigned = valuesOf(fields, "signature").length > 0;
  if (read && isAllowed && request.body.length === 0 && !isSigned) {
    const part = await steps.findOwner(await steps.toPolicy(policy), request);
    const value = read === "current" ? read : `after=${floor}`;
    if (part && readQuorum(part, read)) fields.push([READ, value]);
  }
  return { ...request, fields };
}

/**
 * Refuses a response from before this entry. A promise has no entry yet, so the exchange keeps the
 * floor for its final receipt.
 *
 * @type {(exchange: Exchange, floor: bigint) => Exchange}
 */
export function withFloor(exchange, floor) {
  if (exchange.verdict.verified) steps.checkFloor(exchange.verdict, exchange.response, floor);
  return { ...exchange, floor: plain(floor) };
}

/**
 * Returns the signers that one kind of read needs (rule `read-signers`), unless the policy accepts
 * no such proof. Replicas sign `replicas`, so a shorter policy lowers no threshold.
 *
 * @param {Parsed} policy
 * @param {ReadProof["read"]} read
 */
function readQuorum(policy, read) {
  const [top, declared] = [policy.quorum, /(?:^|\n)# quorate-sites\/1 ([^\n]*)/.exec(policy.text)];
  const count = Number(declared ? number(declared[1]) : 1);
  if ("key" in top || !count || hasLayer2(policy)) return undefined;
  const groups = declared && top.threshold === 1 ? top.members : [top];
  const [size, isBft] = [keysOf(groups[0]).length, policy.origin.split("/")[3] === "bft"];
  const faulty = Math.floor((size - 1) / (isBft ? 3 : 2));
  const quorum = Math.floor((size + (isBft ? faulty : 0)) / 2) + 1;
  const isStandard = faulty > 0 && groups.every((it) =>
    "members" in it && it.depth === 1 && it.members.length === size && it.threshold === quorum);
  if (!isStandard || (read === "current" && groups.length !== count)) return undefined;
  const names = new Map(declared ? [...policy.names].map(([name, part]) => [part, name]) : []);
  const sites = groups.map((it) => ({ name: names.get(it), keys: keysOf(it) }));
  // Two majorities may share only a Byzantine replica, and any one site can prove a write.
  const [sitesNeeded, signersNeeded] =
    read === "current" ? [count, isBft ? quorum : size] : [1, faulty + 1];
  return { sites, sitesNeeded, signersNeeded, replicas: count * size };
}

/** @type {(part: Part) => Key[]} */
const keysOf = (part) => ("key" in part ? [part.key] : part.members.flatMap(keysOf));

/**
 * Checks a read proof of the kind that the request's `Quorate-Read` asks for.
 *
 * @param {Inputs} inputs
 * @returns {Promise<ReadProof>}
 */
export async function verifyRead({ policy, request, response }) {
  const sent = request instanceof Uint8Array ? parseRequest(request) : request;
  const received = response instanceof Uint8Array ? parseResponse(response, sent.method) : response;
  const chain = await steps.chainFor(await steps.toPolicy(policy), sent);
  const trusted = await steps.ownerOf(chain.at(steps.namedEpoch(received)) ?? chain.newest, sent);
  const { read, floor } = parseKind(required(sent.fields, READ)) ?? malformed(READ);
  isRead(sent) || malformed(READ);
  const lines = await steps.exchangeLines(trusted, sent, received);
  const { index, epoch, time, state, salt } = steps.entryFacts(received.fields);
  const proof = parseProof(required(received.fields, READ_PROOF), read);
  index >= floor || fail("index-differs", `the proof is for entry ${index}, before entry ${floor}`);
  const digest = steps.ascii(atob(await steps.exchangeDigest(received.status, lines, salt)));
  const leaf = await steps.sha256([0], digest);
  const root = steps.base64((await steps.rootOfPath(leaf, proof)) ?? malformed());
  const { sites, sitesNeeded, signersNeeded, replicas } =
    readQuorum(trusted, read) ?? fail("quorum-missing", "the policy has no such reads");
  const { origin, development } = trusted;
  const text = `quorate-reads/1\n${origin}\nkind ${read}\nreplicas ${replicas}\nindex ${index}\n` +
    `epoch ${epoch}\nstate ${state}\ntime ${time}\nreads ${proof.size}\nroot sha-256=:${root}:\n`;
  const signed = await signingKeys(trusted, text, proof.signatures);
  const proving = sites.filter(({ keys }) =>
    keys.filter((it) => signed.has(it)).length >= signersNeeded);
  proving.length >= sitesNeeded || fail("quorum-missing",
    `${signed.size} of ${replicas} replicas signed, which does not prove this read`);
  await steps.checkBoundHeaders(trusted, sent, received, salt);
  // A read's time is the gateway's clock, which may be long after the last entry.
  steps.checkWithinEpoch(chain, trusted, { index });
  const names = [...trusted.keys.values()].filter((it) => signed.has(it)).map((it) => it.name);
  return {
    verified: true, read, site: read === "after" ? proving[0].name : undefined,
    fresh: steps.isFresh(sent), development, signers: names.length, replicas, names, origin, root,
    size: plain(proof.size), index: plain(index), epoch: plain(epoch), time: plain(time), state,
    ...steps.endedMark(chain, trusted),
  };
}

/**
 * @param {string} value
 * @param {string} read
 */
function parseProof(value, read) {
  const bytes = steps.byteSequence(value) ?? malformed();
  bytes.length <= PROOF_BYTES_MAX || malformed();
  const [, kind, position, reads, hashes, lines] =
    PROOF.exec(steps.utf8(bytes) ?? "") ?? malformed();
  const [index, size] = [position, reads].map((it) => number(it) ?? malformed());
  const path = hashes.split("\n").slice(0, -1).map((line) => unbase64(line) ?? malformed());
  if (kind !== read || index >= size || path.some((hash) => hash.length !== 32)) malformed();
  const signatures = lines.split("\n").slice(0, -1);
  signatures.length <= SIGNATURES_MAX || malformed();
  return { index, size, path, signatures };
}

/**
 * Ignores unknown keys. One invalid signature from a known key invalidates the proof.
 *
 * @type {(policy: Parsed, text: string, lines: string[]) => Promise<Set<Key>>}
 */
async function signingKeys(policy, text, lines) {
  const [signed, message] = [new Set(), steps.ascii(text)];
  for (const line of lines) {
    const [, name, encoded] = SIGNATURE_LINE.exec(line) ?? malformed();
    const bytes = unbase64(encoded) ?? malformed();
    bytes.length > 4 || malformed();
    const known = policy.keys.get(`${name} ${steps.hex(bytes.subarray(0, 4))}`);
    if (known?.kind !== COSIGNER) continue;
    if (bytes.length !== 68 || !(await steps.isSigned(known.key, message, bytes.subarray(4)))) {
      fail("signature-wrong", `the signature of ${name} is invalid`);
    }
    signed.add(known);
  }
  return signed;
}

/** Formats any verdict as the line that `quorate verify` prints. */
export function sentence(/** @type {Verdict} */ verdict) {
  const line = loggedSentence(verdict);
  if (!("read" in verdict)) return line;
  const site = verdict.site === undefined ? "" : `, in site ${verdict.site}`;
  const age = verdict.read === "current" && verdict.fresh ? "current at" : "as of";
  return line.replace(/, entry \d+/, () => `${site}, ${age} entry ${verdict.index}, not logged`);
}

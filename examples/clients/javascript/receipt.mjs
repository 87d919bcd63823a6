// @ts-check
// Verifies the receipt of a layer 2 response, using verify.mjs. docs/guide/layer2.md explains soft
// and final receipts.
//
//   import { verifyReceipt } from "./receipt.mjs";
//   const verdict = await verifyReceipt({ policy, request, response });
//
// The arguments are the same as for `verify`. A final receipt (`Quorate-Final`) is a quorum's
// proof, and `verified` is true. A soft receipt is only the sequencer's promise, and `verified` is
// false. Every failure throws `NotVerified`.
//
// In receipts and verdicts, `place` is the request's position. In a soft receipt, `epoch` is the
// leader's term.

import { parseRequest, parseResponse, steps } from "./verify.mjs";

/** @typedef {{ name: string, id: string, bytes: Uint8Array }} Signature */
/**
 * @typedef {{
 *   origin: string, size: bigint, root: string, head: string, signatures: Signature[],
 * }} Head
 */
/**
 * The type of `steps`, with the signatures that cannot be inferred.
 *
 * @typedef {Omit<typeof steps, "fail" | "parseNote"> & {
 *   fail: (code: string, message: string) => never, parseNote: (text: string) => Head,
 * }} Steps
 */

const {
  ascii, base64, byteSequence, checkHead, checkLines, contentDigest, fail, isSigned, isSoundPoint,
  number, parseCoverage, parseNote, plain, requestLines, required, responseLines, rootOfPath,
  sha256, single, toPolicy, unbase64, utf8,
} = /** @type {Steps} */ (steps);

/** @typedef {Awaited<ReturnType<typeof steps.parsePolicy>>} Policy */
/** @typedef {[name: string, value: string][]} Fields */
/**
 * @typedef {{
 *   method: string, path: string, query: string, fields: Fields, body: Uint8Array,
 * }} Request
 */
/** @typedef {{ status: number, fields: Fields, body: Uint8Array }} Response */
/** @typedef {Map<string, Uint8Array>} Sequencers */
/** @typedef {number | bigint} Count a BigInt above 2^53 - 1 */
/**
 * @typedef {{
 *   verified: true, fresh: boolean, development: boolean, signers: number, replicas: number,
 *   names: string[], index: Count, epoch: Count, time: Count, place: Count, size: Count,
 *   root: string,
 * }} Final
 */
/**
 * @typedef {{
 *   verified: false, fresh: boolean, development: boolean, receipt: string, sequencer: string,
 *   standby: string | undefined, place: Count, finalBy: Count, time: Count, epoch: Count,
 *   synced: boolean,
 * }} Soft
 */

const LAYER2_PREFIX = "# quorate-layer2/";
const BATCH_PATH = "/.well-known/quorate-layer2/batch";
const NUMBERS = /** @type {const} */ ([
  "place", "time", "epoch", "first", "next", "clock", "end", "hold",
]);
const SOFT_MEMBERS = [
  "id", "place", "time", "salt", "path", "epoch", "first", "next", "chain", "clock", "end", "hold",
  "stored", "by", "promise", "with", "seal",
];

/** @type {(what: string) => never} */
const malformed = (what) => fail("receipt-malformed", `the receipt is malformed: ${what}`);

/**
 * Verifies the response's final receipt if it has one, and otherwise its soft receipt.
 *
 * @param {{
 *   policy: string | Uint8Array | Policy, request: Request | Uint8Array,
 *   response: Response | Uint8Array,
 * }} exchange
 * @returns {Promise<Final | Soft>}
 */
export async function verifyReceipt({ policy, request, response }) {
  const trusted = await toPolicy(policy);
  const sequencers = parseSequencers(trusted.text);
  sequencers.size > 0 || fail("receipt-no-layer", "the policy names no sequencer");
  const sent = /** @type {Request} */ (
    request instanceof Uint8Array ? parseRequest(request) : request
  );
  const received = /** @type {Response} */ (
    response instanceof Uint8Array ? parseResponse(response, sent.method) : response
  );
  const final = single(received.fields, "quorate-final");
  if (final !== undefined) return await verifyFinal(trusted, final, sent, received);
  const soft = required(received.fields, "quorate-soft");
  return await verifySoft(trusted, sequencers, soft, sent, received);
}

/**
 * Returns whether a parsed policy names sequencers.
 *
 * @param {Policy} policy
 */
export const hasLayer2 = (policy) => sequencerNames(policy).length > 0;

/**
 * Returns the names of a parsed policy's sequencers, in order.
 *
 * @param {Policy} policy
 */
export const sequencerNames = (policy) => [...parseSequencers(policy.text).keys()];

/**
 * Returns whether a response claims to come from a sequencer. It verifies nothing.
 *
 * @param {Response} response
 */
export const hasReceipt = ({ fields }) =>
  fields.some(([name]) => /^quorate-(soft|final)$/i.test(name));

/**
 * Formats a verdict as the line that `quorate verify` prints.
 *
 * @param {Final | Soft} verdict
 */
export function sentence(verdict) {
  const { verified, fresh, development } = verdict;
  const suffix = development ? " (development keys)" : "";
  if (verified) {
    const { signers, replicas, index } = verdict;
    const words = `verified${fresh ? "" : ", not fresh"}: ${signers} of ${replicas} replicas`;
    return `${words}, entry ${index}${suffix}`;
  }
  // 8.64e15 is the latest time that a Date can hold. Only a faulty sequencer signs a later one.
  const finalBy = Math.min(/** @type {number} */ (verdict.finalBy), 8.64e15);
  const by = `${new Date(finalBy).toISOString().slice(11, 19)} UTC`;
  const alone = verdict.standby === undefined ? " alone" : "";
  return `soft${fresh ? "" : ", not fresh"}: sequencer ${verdict.sequencer}${alone}, ` +
    `final by ${by}, receipt ${verdict.receipt}${suffix}`;
}

/**
 * Parses the sequencers' names and keys from the policy's comments.
 *
 * @param {string} policy
 * @returns {Sequencers}
 */
function parseSequencers(policy) {
  const sequencers = new Map();
  const seen = new Set();
  for (const line of policy.split("\n").filter((line) => line.startsWith(LAYER2_PREFIX))) {
    const [, name, encoded] =
      /^1 ([a-z][a-z0-9-]{0,31}) (\S+)$/.exec(line.slice(LAYER2_PREFIX.length)) ?? [];
    const key = unbase64(encoded ?? "");
    if (name === undefined || key?.length !== 32 || !isSoundPoint(key)) {
      fail("policy-layer2", "a layer 2 line is malformed or unknown");
    }
    if (sequencers.has(name) || seen.has(encoded)) {
      fail("policy-layer2", "two sequencers have the same name or key");
    }
    sequencers.set(name, key);
    seen.add(encoded);
  }
  return sequencers;
}

/**
 * Returns the Merkle leaf of an exchange, and whether the request had an idempotency key.
 *
 * @param {Policy} policy
 * @param {Request} request
 * @param {Response} response
 * @param {{ place: bigint, time: bigint, salt: Uint8Array }} facts
 */
async function outcomeLeaf(policy, request, response, { place, time, salt }) {
  const covers = single(response.fields, "quorate-covers");
  const coverage = covers === undefined ? { request: [], response: [] } : parseCoverage(covers);
  const lines = [
    ...(await requestLines(request, policy.authority, coverage)),
    ...(await responseLines(request, response, coverage)),
  ];
  checkLines(response.status, lines);
  const text = lines.map(([name, value]) => `${name}: ${value}\n`).join("");
  const names = lines.map(([name]) => name).join(" ");
  const exchange = ascii(`${text}"@signature-params": (${names});tag="quorate-exchange/1"`);
  exchange.length <= 65535 || fail("exchange-too-long", `it has ${exchange.length} bytes`);
  const digest = base64(await sha256(salt, exchange));
  const leaf = `quorate-outcome/1\nplace ${place}\ntime ${time}\nexchange ${digest}\n`;
  const key = single(request.fields, "idempotency-key");
  const fresh = key !== undefined && /^([!#-[\]-~]+|"([ !#-[\]-~]|\\["\\])*")$/.test(key);
  return { leaf: await sha256([0], ascii(leaf)), fresh };
}

/**
 * Computes the root from an inclusion path. Returns undefined if the position is out of range.
 *
 * @param {Uint8Array} leaf
 * @param {bigint} position
 * @param {bigint} first
 * @param {bigint} size
 * @param {(Uint8Array | undefined)[]} path
 */
async function rootAt(leaf, position, first, size, path) {
  if (position < first || position >= first + size) return undefined;
  const root = await rootOfPath(leaf, { index: position - first, size, path });
  return root && base64(root);
}

/**
 * Verifies `Quorate-Soft`, which has the signatures of the leader and, optionally, its standby.
 *
 * @param {Policy} policy
 * @param {Sequencers} sequencers
 * @param {string} value
 * @param {Request} request
 * @param {Response} response
 * @returns {Promise<Soft>}
 */
async function verifySoft(policy, sequencers, value, request, response) {
  const parts = value.split(", ").map((part) => /^([a-z]+)=(.*)$/.exec(part) ?? malformed(part));
  const names = parts.map(([, name]) => name).join(" ");
  const isComplete =
    names === SOFT_MEMBERS.join(" ") || names === SOFT_MEMBERS.slice(0, -2).join(" ");
  isComplete || malformed("order of members");
  const params = Object.fromEntries(parts.map(([, name, value]) => [name, value]));
  const facts = /** @type {Record<typeof NUMBERS[number], bigint> & { salt: Uint8Array }} */ ({});
  for (const name of NUMBERS) facts[name] = number(params[name]) ?? malformed(name);
  /** @type {(name: string, length: number) => Uint8Array} */
  const sized = (name, length) => {
    const bytes = byteSequence(params[name]);
    return bytes?.length === length ? bytes : malformed(name);
  };
  facts.salt = sized("salt", 16);
  sized("chain", 32);
  /^"[0-9a-f]{32}"$/.test(params.id) || malformed("id");
  /^(synced|written)$/.test(params.stored) || malformed("stored");
  /^\(.*\)$/.test(params.path) || malformed("path");
  const path = params.path.slice(1, -1).split(" ").filter((part) => part !== "").map(byteSequence);
  (path.length <= 32 && path.every((node) => node?.length === 32)) || malformed("path");
  const { place, time, epoch, first, next, clock, end, hold } = facts;
  const { leaf, fresh } = await outcomeLeaf(policy, request, response, facts);
  const root = await rootAt(leaf, place, first, next - first, path);
  root ?? fail("receipt-other", "the receipt is for a different request or response");
  const seal = `${policy.origin}\nepoch ${epoch}\nfirst ${first}\nnext ${next}\n` +
    `chain ${params.chain.slice(1, -1)}\noutcomes ${root}\nclock ${clock}\nend ${end}\n` +
    `hold ${hold}\nstored ${params.stored}\n`;
  /** @type {[name: string, kind: string, signature: Uint8Array][]} */
  const signers = [[params.by, "quorate-promise/1\n", sized("promise", 64)]];
  if (params.with !== undefined) signers.push([params.with, "quorate-seal/1\n", sized("seal", 64)]);
  if (params.by === params.with || signers.some(([name]) => !sequencers.has(name))) {
    fail("receipt-stranger", "a signer is not a sequencer in the policy, or signed twice");
  }
  for (const [name, kind, signature] of signers) {
    if (!(await isSigned(sequencers.get(name), ascii(kind + seal), signature))) {
      fail("receipt-signature", `the signature of ${name} is invalid`);
    }
  }
  const remaining = end > clock ? end - clock : 0n;
  return {
    verified: false, fresh, development: policy.development, receipt: params.id.slice(1, -1),
    sequencer: params.by, standby: params.with, place: plain(place),
    finalBy: plain(time + remaining), time: plain(time), epoch: plain(epoch),
    synced: params.stored === "synced",
  };
}

/**
 * Verifies `Quorate-Final`: the replicas' proof of a batch, and the exchange's inclusion in it.
 *
 * @param {Policy} policy
 * @param {string} value
 * @param {Request} request
 * @param {Response} response
 * @returns {Promise<Final>}
 */
async function verifyFinal(policy, value, request, response) {
  const text = utf8(byteSequence(value) ?? malformed("quorate-final")) ?? malformed("its text");
  const lines = text.split("\n");
  /** @type {(prefix: string) => string} */
  const next = (prefix) => {
    const line = lines.shift();
    return line?.startsWith(prefix) ? line.slice(prefix.length) : malformed(prefix.trim());
  };
  /** @type {(prefix: string) => string[]} */
  const takeLines = (prefix) => {
    const count = number(next(prefix)) ?? malformed(prefix.trim());
    (count > 0n && count < lines.length) || malformed(prefix.trim());
    return lines.splice(0, Number(count));
  };
  /** @type {(text: string | undefined, length: number, name: string) => Uint8Array} */
  const bytes = (text, length, name) => {
    const read = unbase64(text ?? "");
    return read?.length === length ? read : malformed(name);
  };
  next("quorate-final/1") === "" || malformed("quorate-final/1");
  const place = number(next("place ")) ?? malformed("place");
  const time = number(next("time ")) ?? malformed("time");
  const salt = bytes(next("salt "), 16, "salt");
  const path = next("path").split(" ").slice(1).map((node) => bytes(node, 32, "path"));
  const [index, epoch, at, state, entrySalt, ...more] = next("entry ").split(" ");
  const numbers = [index, epoch, at].map((part) => number(part ?? ""));
  (more.length === 0 && !numbers.includes(undefined)) || malformed("entry");
  bytes(state, 32, "entry");
  const exchange = takeLines("exchange ");
  const answer = takeLines("answer ").join("\n");
  const hashed = base64(
    await sha256(bytes(entrySalt, 16, "entry"), utf8Bytes(exchange.join("\n"))),
  );
  const entry = `quorate-exchange/1\nindex ${index}\nepoch ${epoch}\ntime ${at}\n` +
    `state sha-256=:${state}:\nexchange sha-256=:${hashed}:\n`;
  const proof = lines.join("\n");
  const head = await checkProof(policy, proof, /** @type {bigint} */ (numbers[0]), entry);
  const expected = [
    '"@method";req: POST', `"@authority";req: ${policy.authority}`, `"@path";req: ${BATCH_PATH}`,
  ];
  const digest = `"content-digest": ${await contentDigest(utf8Bytes(answer))}`;
  const isBatch = expected.every((line, at) => exchange[at] === line) &&
    exchange.includes('"@status": 200') && exchange.includes(digest);
  const format = /^quorate-batch\/1\nresult executed\nfirst (\d+)\ncount (\d+)\noutcomes (\S+)\n/;
  const [, first, count, outcomes] = (isBatch ? format.exec(answer) : undefined) ??
    fail("receipt-not-executed", "the quorum did not execute that batch");
  const { leaf, fresh } = await outcomeLeaf(policy, request, response, { place, time, salt });
  const root = await rootAt(leaf, place, BigInt(first), BigInt(count), path);
  root ?? fail("receipt-not-executed", "the position is not in that batch");
  root === outcomes || fail("receipt-other", "the receipt is for a different request or response");
  return {
    verified: true, fresh, development: policy.development, ...head,
    index: plain(numbers[0]), epoch: plain(numbers[1]), time: plain(numbers[2]),
    place: plain(place),
  };
}

/**
 * Verifies the tlog-proof of an entry. Returns the signers and the head.
 *
 * @param {Policy} policy
 * @param {string} proof
 * @param {bigint} index
 * @param {string} entry
 */
async function checkProof(policy, proof, index, entry) {
  const end = proof.indexOf("\n\n");
  const [first, second, ...hashes] = proof.slice(0, Math.max(end, 0)).split("\n");
  const path = hashes.map((line) => unbase64(line));
  const isProof = first === "c2sp.org/tlog-proof@v1" && /^index \d+$/.test(second ?? "") &&
    path.length <= 63 && path.every((hash) => hash?.length === 32);
  isProof || fail("proof-malformed", "the proof is not a tlog-proof in Quorate's format");
  second === `index ${index}` || fail("index-differs", `the proof is for ${second}`);
  const head = parseNote(proof.slice(end + 2));
  const root = index < head.size &&
    (await rootOfPath(await sha256([0], ascii(entry)), { index, size: head.size, path }));
  if (!root || base64(root) !== head.root) {
    fail("not-in-log", "the entry is not in the log: this is not the agreed response");
  }
  return { ...(await checkHead(policy, head)), size: plain(head.size), root: head.root };
}

/** @param {string} text */
const utf8Bytes = (text) => new TextEncoder().encode(text);

// Verifies the receipt of a layer 2 response, using verify.mjs. docs/modes/layer2.md explains soft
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

import { NotVerified, parseRequest, parseResponse, steps } from "./verify.mjs";

/** @import { Final, Inputs, Policy, ReceivedResponse, SentRequest, Soft, Verdict }
 *   from "../types/index.mjs" */
/** @import { Wrong } from "../types/internal.mjs" */
/** @typedef {Awaited<ReturnType<typeof steps.parsePolicy>>} Parsed */

const {
  ascii, base64, byteSequence, checkBoundHeaders, checkEntry, contentDigest, exchangeDigest,
  exchangeLines, isFresh, isSigned, isSoundPoint, number, ownerOf, plain, required, rootOfPath,
  sha256, single, toPolicy, unbase64, utf8, utf8Bytes,
} = steps;
/** @type {Wrong} */
const fail = steps.fail;

const SEQUENCERS_MAX = 8;
/** The limit for all sequencers in the life of a chain. */
const LINES_MAX = 128;
const PATH_MAX = 32;
const NAME = /^[a-z][a-z0-9-]{0,31}$/;
const LAYER2_LINE = /^# quorate-layer2(-removed)?\/(.*)/s;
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
 * @param {Inputs} inputs
 * @returns {Promise<Final | Soft>}
 */
export async function verifyReceipt(inputs) {
  return await verifySince(0, inputs);
}

/**
 * Like `verifyReceipt`, but no policy before the epoch `since` counts for a final receipt.
 *
 * @param {number | bigint} since
 * @param {Inputs} inputs
 * @returns {Promise<Final | Soft>}
 */
export async function verifySince(since, { policy, request, response }) {
  const pinned = await toPolicy(policy);
  const sent = request instanceof Uint8Array ? parseRequest(request) : request;
  const chain = requireLayer2(await ownerOf(pinned, sent));
  const received = response instanceof Uint8Array ? parseResponse(response, sent.method) : response;
  const final = single(received.fields, "quorate-final");
  if (final !== undefined) {
    const receipt = parseFinal(final);
    const oldest = receipt.entry.epoch > since ? receipt.entry.epoch : BigInt(since);
    const signing = requireLayer2(steps.policyOfProof(chain, oldest, receipt.proof));
    if ((signing.epoch ?? 0) < since) fail("quorum-missing", "the policy ended before the request");
    const verdict = await verifyFinal(signing, receipt, sent, received);
    steps.checkFloor(verdict, received, steps.floorOf(sent));
    // Only the batch's time counts, because the sequencer's clock may be ahead.
    steps.checkWithinEpoch(chain, signing, receipt.entry);
    return { ...verdict, ...steps.endedMark(chain, signing) };
  }
  const later = chain.proofs.map((it) => it.policy).reverse();
  const signing = later.find((it) => !hasRemovedSigner(it, received)) ?? chain.first;
  return { ...(await verifySoft(signing, sent, received)), ...steps.endedMark(chain, signing) };
}

/**
 * Verifies the receipt of a request that was made when `since` was the newest known epoch.
 *
 * @param {number | bigint} since
 * @param {{ policy: Policy, request: SentRequest, response: ReceivedResponse }} inputs
 */
export async function verifyLiveReceipt(since, { policy, request, response }) {
  if (single(response.fields, "quorate-final") !== undefined) {
    try {
      return await verifySince(since, { policy, request, response });
    } catch (error) {
      // A retry may get a proof by former members. Only the promise beside it counts.
      if (!(error instanceof NotVerified) || batchEpoch(response) >= since) throw error;
    }
  }
  const { newest } = await ownerOf(policy, request);
  return await verifySoft(requireLayer2(newest), request, response);
}

/**
 * Returns whether the soft receipt names a removed sequencer. It checks no signature.
 *
 * @param {Parsed} policy
 * @param {ReceivedResponse} response
 */
export function hasRemovedSigner(policy, { fields }) {
  const sequencers = parseSequencers(policy.text);
  const { signers } = parseSoft(required(fields, "quorate-soft"));
  return signers.some(({ name }) => sequencers.get(name)?.isRemoved);
}

/**
 * Returns the epoch that the final receipt names, or 0 without one. It checks no signature.
 *
 * @param {ReceivedResponse} response
 */
export function batchEpoch({ fields }) {
  const final = single(fields, "quorate-final");
  return final === undefined ? 0n : parseFinal(final).entry.epoch;
}

/** @param {Parsed} policy */
const requireLayer2 = (policy) =>
  (hasLayer2(policy) ? policy : fail("receipt-no-layer", "the policy names no sequencer"));

/**
 * Returns the request's salt from the receipt that `verifyReceipt` has accepted.
 *
 * @param {ReceivedResponse} response
 */
export function saltOfReceipt({ fields }) {
  const final = single(fields, "quorate-final");
  if (final !== undefined) return parseFinal(final).salt;
  return parseSoft(required(fields, "quorate-soft")).salt;
}

/**
 * Returns whether a parsed policy names sequencers.
 *
 * @param {Policy} policy
 */
export const hasLayer2 = (policy) => sequencerNames(policy).length > 0;

/**
 * Returns the names of a parsed policy's sequencers by id, including the removed ones.
 *
 * @param {Policy} policy
 */
export const sequencerNames = (policy) =>
  [...parseSequencers((policy.parts?.[0] ?? policy).text).keys()];

/**
 * Returns whether a response claims to come from a sequencer. It verifies nothing.
 *
 * @param {ReceivedResponse} response
 */
export const hasReceipt = ({ fields }) =>
  fields.some(([name]) => /^quorate-(soft|final)$/i.test(name));

/**
 * Formats a verdict as the line that `quorate verify` prints.
 *
 * @param {Verdict} verdict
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
  const finalBy = Math.min(Number(verdict.finalBy), 8.64e15);
  const by = `${new Date(finalBy).toISOString().slice(11, 19)} UTC`;
  const alone = verdict.standby === undefined ? " alone" : "";
  return `soft${fresh ? "" : ", not fresh"}: sequencer ${verdict.sequencer}${alone}, ` +
    `final by ${by}, receipt ${verdict.receipt}${suffix}`;
}

/**
 * Parses the sequencers' names and keys from the policy's comments.
 *
 * @param {string} policy
 * @returns {Map<string, { key: Uint8Array, isRemoved: boolean }>}
 */
function parseSequencers(policy) {
  const sequencers = new Map();
  const seen = new Set();
  for (const line of policy.split("\n")) {
    const [, removed, rest] = LAYER2_LINE.exec(line) ?? [];
    if (rest === undefined) continue;
    const [, name = "", encoded = ""] = /^1 (\S+) (\S+)$/.exec(rest) ?? [];
    const key = unbase64(encoded);
    if (!NAME.test(name) || key?.length !== 32 || !isSoundPoint(key) || seen.size >= LINES_MAX) {
      fail("policy-layer2", "a layer 2 line is malformed or unknown");
    }
    if (sequencers.has(name) || seen.has(encoded)) {
      fail("policy-layer2", "two sequencers have the same name or key");
    }
    sequencers.set(name, { key, isRemoved: removed !== undefined });
    seen.add(encoded);
  }
  const count = [...sequencers.values()].filter(({ isRemoved }) => !isRemoved).length;
  if (sequencers.size > 0 && (count < 2 || count > SEQUENCERS_MAX)) {
    fail("policy-layer2", `layer 2 needs 2 to ${SEQUENCERS_MAX} sequencers, or none`);
  }
  return sequencers;
}

/**
 * Returns the root to which a receipt's path leads from the exchange, or undefined if the path does
 * not fit the positions from `first` to `first + size`.
 *
 * @param {Parsed} policy
 * @param {SentRequest} request
 * @param {ReceivedResponse} response
 * @param {{ place: bigint, time: bigint, salt: Uint8Array, path: Uint8Array[] }} receipt
 * @param {{ first: bigint, size: bigint }} range
 */
async function outcomesRoot(policy, request, response, receipt, { first, size }) {
  const { place, time, salt, path } = receipt;
  const lines = await exchangeLines(policy, request, response);
  const digest = await exchangeDigest(response.status, lines, salt);
  await checkBoundHeaders(policy, request, response, salt);
  if (place < first || place >= first + size) return undefined;
  const outcome = `quorate-outcome/1\nplace ${place}\ntime ${time}\nexchange ${digest}\n`;
  const leaf = await sha256([0], ascii(outcome));
  const root = await rootOfPath(leaf, { index: place - first, size, path });
  return root && base64(root);
}

/** @type {(bytes: Uint8Array | undefined, length: number, name: string) => Uint8Array} */
const sized = (bytes, length, name) => (bytes?.length === length ? bytes : malformed(name));

/** @type {() => never} */
const failOther = () => fail("receipt-other", "the receipt is for a different request or response");

/**
 * Parses `Quorate-Soft`. Only the canonical form is valid, so nothing can be added to a receipt.
 *
 * @param {string} value
 */
function parseSoft(value) {
  const parts = value.split(", ").map((part) => /^([a-z]+)=(.*)$/.exec(part) ?? malformed(part));
  const names = parts.map(([, name]) => name).join(" ");
  const isComplete =
    names === SOFT_MEMBERS.join(" ") || names === SOFT_MEMBERS.slice(0, -2).join(" ");
  isComplete || malformed("order of members");
  const members = Object.fromEntries(parts.map(([, name, value]) => [name, value]));
  const numbers = /** @type {Record<typeof NUMBERS[number], bigint>} */ ({});
  for (const name of NUMBERS) numbers[name] = number(members[name]) ?? malformed(name);
  /** @type {(name: string, length: number) => Uint8Array} */
  const bytes = (name, length) => sized(byteSequence(members[name]), length, name);
  const [, id] = /^"([0-9a-f]{32})"$/.exec(members.id) ?? malformed("id");
  /^(synced|written)$/.test(members.stored) || malformed("stored");
  const [, nodes] = /^\((.*)\)$/.exec(members.path) ?? malformed("path");
  const path = (nodes ? nodes.split(" ") : []).map((it) => sized(byteSequence(it), 32, "path"));
  path.length <= PATH_MAX || malformed("path");
  const signers = [["by", "promise"], ["with", "seal"]].filter(([role]) => role in members).map(
    ([role, kind]) => {
      NAME.test(members[role]) || malformed(role);
      return { name: members[role], kind, signature: bytes(kind, 64) };
    });
  const [salt, chain] = [bytes("salt", 16), base64(bytes("chain", 32))];
  return { ...numbers, id, salt, path, chain, stored: members.stored, signers };
}

/**
 * Verifies a soft receipt, which has the signatures of the leader and, optionally, its standby.
 *
 * @param {Parsed} policy
 * @param {SentRequest} request
 * @param {ReceivedResponse} response
 * @returns {Promise<Soft>}
 */
async function verifySoft(policy, request, response) {
  const sequencers = parseSequencers(policy.text);
  const receipt = parseSoft(required(response.fields, "quorate-soft"));
  const { id, place, time, epoch, first, next, chain, clock, end, hold, stored, signers } = receipt;
  const range = { first, size: next - first };
  const root = (await outcomesRoot(policy, request, response, receipt, range)) ?? failOther();
  const seal = `${policy.origin}\nepoch ${epoch}\nfirst ${first}\nnext ${next}\nchain ${chain}\n` +
    `outcomes ${root}\nclock ${clock}\nend ${end}\nhold ${hold}\nstored ${stored}\n`;
  for (const [at, { name, kind, signature }] of signers.entries()) {
    const { key, isRemoved } = sequencers.get(name) ?? {};
    if (key === undefined || isRemoved || (at > 0 && name === signers[0].name)) {
      fail("receipt-stranger", `${name} is not a sequencer in the policy, or signed twice`);
    }
    if (!(await isSigned(key, ascii(`quorate-${kind}/1\n${seal}`), signature))) {
      fail("receipt-signature", `the signature of ${name} is invalid`);
    }
  }
  const remaining = end > clock ? end - clock : 0n;
  return {
    verified: false, fresh: isFresh(request), development: policy.development, receipt: id,
    sequencer: signers[0].name, standby: signers[1]?.name, place: plain(place),
    finalBy: plain(time + remaining), time: plain(time), epoch: plain(epoch),
    synced: stored === "synced", ended: false,
  };
}

/**
 * Parses `Quorate-Final`. Only the canonical form is valid.
 *
 * @param {string} value
 */
function parseFinal(value) {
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
  next("quorate-final/1") === "" || malformed("quorate-final/1");
  const place = number(next("place ")) ?? malformed("place");
  const time = number(next("time ")) ?? malformed("time");
  const salt = sized(unbase64(next("salt ")), 16, "salt");
  const [extra, ...nodes] = next("path").split(" ");
  (extra === "" && nodes.length <= PATH_MAX) || malformed("path");
  const path = nodes.map((node) => sized(unbase64(node), 32, "path"));
  const words = next("entry ").split(" ");
  words.length === 5 || malformed("entry");
  const [index, epoch, agreed] = words.slice(0, 3).map((it) => number(it) ?? malformed("entry"));
  const state = `sha-256=:${base64(sized(unbase64(words[3]), 32, "entry"))}:`;
  const entry = { index, epoch, time: agreed, state, salt: sized(unbase64(words[4]), 16, "entry") };
  const exchange = takeLines("exchange ");
  const answer = takeLines("answer ").join("\n");
  return { place, time, salt, path, entry, exchange, answer, proof: lines.join("\n") };
}

/**
 * Verifies a final receipt: the replicas' proof of a batch, and the exchange's inclusion in it.
 *
 * @param {Parsed} policy
 * @param {ReturnType<typeof parseFinal>} receipt
 * @param {SentRequest} request
 * @param {ReceivedResponse} response
 * @returns {Promise<Final>}
 */
async function verifyFinal(policy, receipt, request, response) {
  const { place, entry, exchange, answer, proof } = receipt;
  const digest = base64(await sha256(entry.salt, utf8Bytes(exchange.join("\n"))));
  const head = await checkEntry(policy, { ...entry, digest }, proof);
  const expected = [
    '"@method";req: POST', `"@authority";req: ${policy.authority}`, `"@path";req: ${BATCH_PATH}`,
  ];
  const digestLine = `"content-digest": ${await contentDigest(utf8Bytes(answer))}`;
  const isBatch = expected.every((line, at) => exchange[at] === line) &&
    exchange.includes('"@status": 200') && exchange.includes(digestLine);
  const failBatch = () =>
    fail("receipt-not-executed", "the quorum did not execute this position in that batch");
  const format = /^quorate-batch\/1\nresult executed\nfirst (\d+)\ncount (\d+)\noutcomes (\S+)\n/;
  const [, start, count, outcomes] = (isBatch ? format.exec(answer) : undefined) ?? failBatch();
  const [first, size] = [start, count].map((text) => number(text) ?? failBatch());
  const root = await outcomesRoot(policy, request, response, receipt, { first, size });
  place >= first || failBatch();
  root === outcomes || failOther();
  return {
    verified: true, fresh: isFresh(request), development: policy.development, ...head,
    index: plain(entry.index), epoch: plain(entry.epoch), time: plain(entry.time),
    place: plain(place),
  };
}

// Members with generated keys, so that tests can end an epoch in any way.

import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { inCheckout } from "./checkout.mjs";
import { ORIGIN, TIME_S, digestOf, makeQuorum } from "./sealed.mjs";

const concat = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
export const sha256 = (...parts) => createHash("sha256").update(concat(...parts)).digest();
export const base64 = (bytes) => Buffer.from(bytes).toString("base64");
const little = (value, width) =>
  Buffer.from(value.toString(16).padStart(2 * width, "0"), "hex").reverse();
/** Epochs end just after the exchanges of `seal`. */
const END_S = TIME_S + 1n;
export const FLAT = "group all 3 r0 r1 r2 r3\nquorum all\n";

export const VECTORS = inCheckout("crates/proof/testdata/epochs");
export const vector = (name) => readFileSync(`${VECTORS}/${name}`);
export const recorded = (name) => ({
  request: vector(`recorded/${name}/request.http`),
  response: vector(`recorded/${name}/response.http`),
});

/** In a group, `GET /` has the empty tenant, which belongs to g1. */
async function quorumOf(origin) {
  const quorum = await makeQuorum(origin);
  const tenants = "# quorate-rules/2\n# quorate-tenant/1 path /{tenant}\n# quorate-shared/1 /\n";
  return origin === ORIGIN ? quorum : { ...quorum, keys: tenants + quorum.keys };
}

/** Returns a quorum of epoch 0, with the `chain` that has only its policy. */
export async function firstMembers(rules = FLAT, origin = ORIGIN) {
  const quorum = await quorumOf(origin);
  const policy = quorum.keys + rules;
  return { ...quorum, policy, epoch: 0, chain: `quorate-policies/1\npolicy ${base64(policy)}\n` };
}

/** Returns the next members, with the keys of `to`. The epoch's last entry has this `index`. */
export async function endEpoch(before, options = {}) {
  const { epoch, origin } = before;
  const { to = await quorumOf(origin), kind = "next", signers = [0, 1, 2], by } = options;
  const { index = 1 << epoch, rules = FLAT } = options;
  const digests = [before.policy, "a"].map((it) => base64(sha256(it))).join(" ");
  const policy = `# quorate-membership/1 ${epoch + 1} ${kind} ${digests}\n${to.keys}${rules}`;
  const signing = by ?? (kind === "recover" ? { ...to, policy } : before);
  const time = END_S * 1000n;
  const record = concat(...[1, index + 1, epoch, time].map((it) => little(it, 8)), Buffer.alloc(64),
    sha256("quorate-engine-state/1", sha256(signing.policy)));
  const entry = `quorate-policy/1\nindex ${index}\nepoch ${epoch}\ntime ${time}\n` +
    `state sha-256=:${base64(sha256(record))}:\npolicy ${await digestOf(policy)}\n`;
  const path = Array.from(index.toString(2).matchAll(/1/g), () => Buffer.alloc(32));
  const root = path.reduce((right, left) => sha256([1], left, right), sha256([0], entry));
  const message =
    concat(`cosignature/v1\ntime ${END_S}\n${origin}\n${index + 1}\n${base64(root)}\n`);
  const cosignatures = await Promise.all(signers.map(async (it) =>
    concat(little(it, 2), await signing.witnesses[it].sign(message))));
  const wire = concat(little(index + 1, 8), root, little(signers.length, 4), ...cosignatures,
    little(entry.length, 4), entry, little(path.length, 4), ...path, record);
  const chain = `${before.chain}end ${kind} ${origin}\ncertificate ${base64(wire)}\n` +
    `policy ${base64(policy)}\nconfig YQ==\n`;
  return { ...to, policy, epoch: epoch + 1, chain };
}

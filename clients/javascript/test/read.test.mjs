// Tests read proofs against saved exchanges.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  NotVerified, createFetch, parsePolicy, parseRequest, parseResponse, sentence, verify, verifyRead,
} from "quorate-client";
import { inCheckout } from "./checkout.mjs";

const READ_PROOF = "quorate-read-proof";
const VERDICTS = {
  "current": "3 of 4 replicas, current at",
  "after": "2 of 4 replicas, as of",
  "hybrid/current": "3 of 3 replicas, current at",
  "hybrid/after": "2 of 3 replicas, as of",
  "sites/current": "9 of 12 replicas, current at",
  "sites/after": "2 of 12 replicas, in site a, as of",
};

async function load(name) {
  const read = (file) => readFileSync(inCheckout(`crates/proof/testdata/read/${name}/${file}`));
  return {
    policy: await parsePolicy(read("../policy.txt")), request: parseRequest(read("request.http")),
    response: parseResponse(read("response.http"), "GET"),
  };
}

function withHeader(message, name, value) {
  const others = message.fields.filter(([it]) => it.toLowerCase() !== name);
  return { ...message, fields: value === undefined ? others : [...others, [name, value]] };
}

const proofOf = ({ response }) => atob(new Map(response.fields).get(READ_PROOF).slice(1, -1));
const withProof = (saved, proof) =>
  ({ ...saved, response: withHeader(saved.response, READ_PROOF, `:${btoa(proof)}:`) });

test("a read verifies, and needs each of its signers", async () => {
  for (const [name, words] of Object.entries(VERDICTS)) {
    const saved = await load(name);
    assert.match(sentence(await verifyRead(saved)), RegExp(`: ${words} entry \\d+, not logged`));
    await assert.rejects(verify(saved), { code: "field-missing" });
    const repeated = proofOf(saved).replace(/(.+\n).+\n$/, "$1$1");
    await assert.rejects(verifyRead(withProof(saved, repeated)), { code: "quorum-missing" });
  }
});

test("a change of any byte of the proof is refused", async () => {
  for (const saved of [await load("current"), await load("after")]) {
    const proof = proofOf(saved);
    for (let at = 0; at < proof.length; at += 1) {
      for (const mask of [1, 2, 32, 128]) {
        const byte = String.fromCharCode(proof.charCodeAt(at) ^ mask);
        const changed = proof.slice(0, at) + byte + proof.slice(at + 1);
        await assert.rejects(verifyRead(withProof(saved, changed)), NotVerified, `byte ${at}`);
      }
    }
  }
});

test("a proof fits no other request", async () => {
  const saved = await load("after");
  for (const [name, value, code] of [
    ["quorate-read", undefined, "field-missing"],
    ["quorate-read", "current", "field-malformed"],
    ["quorate-read", "after=7", "index-differs"],
    ["idempotency-key", "other", "signature-wrong"],
    ["x-shop", "coffee", "field-unbound"],
  ]) {
    const request = withHeader(saved.request, name, value);
    await assert.rejects(verifyRead({ ...saved, request }), { code });
  }
});

test("an edited policy lowers no threshold", async () => {
  for (const [name, old, edited] of [
    ["current", /(group \S+) 3/, "$1 2"],
    ["sites/current", "quorum sites", "quorum a"],
    ["sites/after", "any a", "2 a"],
  ]) {
    const saved = await load(name);
    const policy = saved.policy.text.replace(old, edited);
    await assert.rejects(verifyRead({ ...saved, policy }), { code: "quorum-missing" });
  }
});

test("an unknown kind is refused at once", () => {
  for (const read of ["after", "after=01", "Current", true]) {
    assert.throws(() => createFetch({ policy: "", read }), /read must be/);
  }
});

test("a proof has at most 256 signature lines", async () => {
  const [saved, unknown] = [await load("after"), "\xe2\x80\x94 unknown AAAAAAAA\n"];
  const withLines = (count) => withProof(saved, proofOf(saved) + unknown.repeat(count - 2));
  assert.equal((await verifyRead(withLines(256))).signers, 2);
  await assert.rejects(verifyRead(withLines(257)), { code: "field-malformed" });
});

// Tests the proofs of outside calls, without sockets.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { NotVerified, isPolicyBehind, parsePolicy, verifyCall } from "quorate-client";
import { inCheckout } from "./checkout.mjs";
import { base64, endEpoch, firstMembers } from "./members.mjs";
import { mutate, seeded } from "./random.mjs";

const { policies, calls } =
  JSON.parse(readFileSync(inCheckout("crates/proof/testdata/calls/cases.json"), "utf8"));
const inputsOf = (it) => ({ ...it, policy: policies[it.policy], call: Buffer.from(it.call) });
const USUAL = inputsOf(calls[0]);

const resultOf = (inputs) => verifyCall(inputs).catch((error) => {
  assert.ok(error instanceof NotVerified, error);
  return { code: error.code };
});

const withProof = (change) => Buffer.from(calls[0].call.replace(/(?<=call-proof: :)[^:]*/, (it) =>
  base64(change(Buffer.from(it, "base64")))));

test("every shared call gets its result", async () => {
  for (const it of calls) {
    const { code = null, id = null } = await resultOf(inputsOf(it));
    assert.deepEqual([code, id], [it.error, it.id], it.name);
  }
});

test("a group owns only its tenants", async () => {
  const [plain, ofG1] = [await verifyCall(USUAL), await verifyCall(inputsOf(calls[1]))];
  const owned = await Promise.all([plain.owns("coffee"), ofG1.owns("coffee"), ofG1.owns("Tea")]);
  assert.deepEqual(owned, [true, false, true]);
});

test("the default time is the clock", async () => {
  await assert.rejects(verifyCall({ ...USUAL, now: undefined }), { code: "too-old" });
});

test("only the newest members of a chain count", async () => {
  const [{ policy }, { origin }] = [USUAL, await parsePolicy(USUAL.policy)];
  const chain = `quorate-policies/1\npolicy ${base64(policy)}\n`;
  const left = await endEpoch({ policy, origin, chain, epoch: 0 }, { kind: "recover" });
  assert.equal((await resultOf({ ...USUAL, policy: left.chain })).code, "log-signature-missing");
  const to = { keys: policy };
  const joined = await endEpoch(await firstMembers(undefined, origin), { to, rules: "" });
  assert.equal((await verifyCall({ ...USUAL, policy: joined.chain })).id, USUAL.id);
});

test("an ended epoch proves no call, even before its end", async () => {
  const [{ policy }, { origin }] = [USUAL, await parsePolicy(USUAL.policy)];
  const first = { policy, origin, chain: (await parsePolicy(policy)).chainText, epoch: 0 };
  const { verdict } = await verifyCall({ ...USUAL, policy: first.chain });
  assert.deepEqual([verdict.index, verdict.ended], [0, false]);
  for (const index of [0, 8]) {
    const { chain } = await endEpoch(first, { kind: "recover", index });
    assert.equal((await resultOf({ ...USUAL, policy: chain })).code, "log-signature-missing");
  }
});

test("a receiver can tell that its policy is behind", async () => {
  const later = withProof((it) => String(it).replace("quorate-epoch: 0", "quorate-epoch: 1"));
  assert.equal(await isPolicyBehind({ ...USUAL, call: later }), true);
  assert.equal(await isPolicyBehind(USUAL), false);
  assert.equal(await isPolicyBehind({ ...USUAL, call: withProof(() => "") }), false);
});

test("an invalid destination is the receiver's mistake", async () => {
  for (const to of ["bank", "http://a/?a", "http://a/..", "http://a:65536", "http://[1]"]) {
    await assert.rejects(verifyCall({ ...USUAL, to }), TypeError, to);
  }
});

test("a mutated proof is refused, or proves the same call", async () => {
  const [below, codes, policy] = [seeded("calls"), new Set(), await parsePolicy(USUAL.policy)];
  const { id, fields } = await verifyCall(USUAL);
  for (let run = 0; run < 500; run++) {
    const result = await resultOf({ ...USUAL, policy, call: withProof((it) => mutate(it, below)) });
    if (result.code) codes.add(result.code);
    else assert.deepEqual([result.id, result.fields], [id, fields]);
  }
  assert.ok(codes.size > 5);
});

// Tests the receipts of layer 2 while replicas and sequencers change.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fetchFinal, send, verifyReceipt } from "quorate-client";
import { base64, endEpoch, firstMembers } from "./members.mjs";
import { savedExchange } from "./sealed.mjs";
import { KEYS, rulesWith, withReceipts } from "./sequencers.mjs";
import { unusedUrl } from "./servers.mjs";

const UNKNOWN = "log-signature-missing";
const url = unusedUrl();
const first = await firstMembers(rulesWith(2));
// Each batch has a head of seven entries. `second` begins before that, and `late` after it.
const second = await endEpoch(first, { rules: rulesWith(3, 1) });
const late = await endEpoch(first, { rules: rulesWith(3, 1), index: 8 });
const third = await endEpoch(second, { rules: rulesWith(4, 2) });
const lateThird = await endEpoch(second, { rules: rulesWith(4, 2), index: 8 });
const { request } = await savedExchange(first);

async function endedOrCode(policy, signers, quorum) {
  const response = await withReceipts(request.fields, signers, quorum);
  return verifyReceipt({ policy, request, response }).then((it) => !!it.ended, ({ code }) => code);
}

/** It refuses a second attempt, which ends the client's retries. */
function sequencerOf(signers, quorum, served) {
  let attempts = 0;
  return async (target, { headers }) => {
    if (target.endsWith("/policies")) return new Response(served);
    if (attempts++ > 0) return new Response("", { status: 400 });
    const { body, fields } = await withReceipts(headers, signers, quorum);
    return new Response(body, { headers: fields });
  };
}

test("removed sequencers do not count, but their lines must be valid", async () => {
  assert.equal(await endedOrCode(first.keys + rulesWith(128, 120), [127]), false);
  const valid = rulesWith(3, 1);
  for (const rules of [
    rulesWith(2, 1), rulesWith(2, 2), rulesWith(10, 1), rulesWith(129, 127),
    valid.replace("removed/1", "removed/2"), valid.replace(" s2 ", " s0 "),
    valid.replace(KEYS[2], KEYS[0]), valid.replace(KEYS[0], base64(Buffer.alloc(32))),
  ]) {
    assert.equal(await endedOrCode(first.keys + rules, [1]), "policy-layer2", rules);
  }
});

test("a saved receipt verifies under the policy of its signers", async () => {
  const recovered = await endEpoch(first, { kind: "recover", index: 6, rules: rulesWith(2) });
  for (const [name, policy, signers, quorum, expected] of [
    ["first pair", third.chain, [0, 1], null, true],
    ["removed standby", third.chain, [2, 1], null, true],
    ["current pair", third.chain, [2, 3], null, false],
    ["never a pair", third.chain, [0, 2], null, "receipt-stranger"],
    ["no chain", second.policy, [0, 1], null, "receipt-stranger"],
    ["old batch", late.chain, [], first, true],
    ["later head", second.chain, [], { ...second, epoch: 0 }, false],
    ["beyond the end", second.chain, [], first, UNKNOWN],
    ["later epoch", late.chain, [], { ...first, epoch: 1 }, UNKNOWN],
    ["discarded", recovered.chain, [], first, UNKNOWN],
    ["recovered", recovered.chain, [], { ...recovered, epoch: 0 }, false],
  ]) {
    assert.equal(await endedOrCode(policy, signers, quorum), expected, name);
  }
});

test("a live receipt needs keys of the newest policy", async () => {
  for (const [name, policy, signers, quorum, served, expected] of [
    ["nothing to fetch", first.policy, [0, 1], null, second.chain, 0],
    ["new standby", first.policy, [1, 2], null, second.chain, 1],
    ["unknown standby", first.policy, [1, 2], null, "", "receipt-stranger"],
    ["removed leader", second.chain, [0, 1], null, "", "epoch-change"],
    ["removed standby", second.policy, [1, 0], null, "", "epoch-change"],
    ["new batch", first.policy, [], second, second.chain, 1],
    ["later head", first.policy, [], { ...second, epoch: 0 }, second.chain, 1],
    ["unserved", first.policy, [0, 1], { ...first, epoch: 1 }, "", "policy-unserved"],
    ["current epoch, old keys", late.chain, [1, 2], { ...first, epoch: 1 }, "", UNKNOWN],
    ["ended meanwhile", first.policy, [], second, lateThird.chain, 2],
    ["old batch and leader", late.chain, [0, 1], first, "", "epoch-change"],
    ["old batch alone", late.chain, [], first, "", "field-missing"],
  ]) {
    const result = await send(url, { policy, fetch: sequencerOf(signers, quorum, served) })
      .then((it) => it.policy.epoch, ({ failures }) => failures[0].error.code);
    assert.equal(result, expected, name);
  }
});

test("a retry with the other form of its key follows the chain too", async () => {
  const fetch = (target, { headers }) => sequencerOf([1, 2], null, second.chain)(target,
    { headers: headers.map(([name, value]) => [name, value.replaceAll('"', "")]) });
  assert.equal((await send(url, { policy: first.policy, fetch })).verdict.standby, "s2");
});

test("the keys of an ended epoch cannot make a new request final", async () => {
  for (const policy of [late.chain, late.policy]) {
    const call = (quorum, wait) => send(url, { policy, wait, fetch: sequencerOf([1], quorum, "") });
    const { verdict, response } = await call(first);
    assert.ok(!verdict.verified && !new Headers(response.fields).has("quorate-final"));
    await assert.rejects(call(first, "final"), { code: "layer2-not-final" });
    assert.ok((await call({ ...late, epoch: 0 }, "final")).verdict.verified);
  }
});

test("a fetched receipt needs a policy no older than its promise", async () => {
  const before = await send(url, { policy: first.policy, fetch: sequencerOf([0, 1]) });
  const after = await send(url, { policy: late.chain, fetch: sequencerOf([1, 2], first) });
  for (const [promised, policy, quorum, served, expected] of [
    [before, first.policy, second, second.chain, 1],
    [before, late.chain, first, "", 1],
    [before, first.policy, second, "", UNKNOWN],
    [after, late.chain, first, "", UNKNOWN],
    [after, first.policy, first, "", "quorum-missing"],
    [after, first.policy, late, late.chain, 1],
  ]) {
    const { fields } = await withReceipts(promised.request.fields, [], quorum);
    const final = Buffer.from(fields.at(-1)[1].slice(1, -1), "base64");
    const fetch = async (target) => new Response(target.endsWith("/policies") ? served : final);
    const settling = fetchFinal(promised, { policy, fetch });
    assert.equal(await settling.then((it) => it.policy.epoch, ({ code }) => code), expected);
  }
});

// Tests the policy chains of groups.

import assert from "node:assert/strict";
import { test } from "node:test";
import { createFetch, parsePolicy, verify, verifyCheckpoint } from "quorate-client";
import { endEpoch, firstMembers, vector } from "./members.mjs";
import { ORIGIN, proveRoot, savedExchange, seal, signatures } from "./sealed.mjs";
import { unusedUrl } from "./servers.mjs";

const UNKNOWN = "log-signature-missing";
const PATHS = { g0: "/b", g1: "/" };
const url = unusedUrl();
const [g0, g1] = await Promise.all([0, 1].map((it) => firstMembers(undefined, `${ORIGIN}/g${it}`)));
const [next0, next1] = [await endEpoch(g0), await endEpoch(g1)];

const bundleOf = (...groups) =>
  `quorate-groups/1\n${groups.map(({ policy }, at) => `policy g${at}\n${policy}`).join("")}`;
const chainOf = (...groups) => `quorate-policies/1\npolicy ${btoa(bundleOf(g0, g1))}\n` +
  groups.map(({ chain }) => chain.replace(/.*\n.*\n/, "")).join("");

/** Returns a client whose `call` gives the status or the error's code. */
function trusting(policy) {
  let gateway;
  // The mock binds no headers.
  const fetch = createFetch({ policy, incidental: ["*"], fetch: (...sent) => gateway(...sent) });
  const call = (members, served = chainOf(members)) => {
    const group = members.origin.slice(-2);
    gateway = async (target, init) => (target.endsWith(`/policies?group=${group}`)
      ? new Response(served) : await proveRoot(members, init, PATHS[group]));
    return fetch(url + PATHS[group]).then(({ status }) => status, ({ code }) => code);
  };
  return { call, saved: async () => (await fetch.policy()).chainText };
}

test("only its own members end the epoch of a group", async () => {
  const chain = await parsePolicy(vector("groups.txt"));
  assert.equal(chain.chainText, vector("groups.txt").toString());
  for (const { parts } of [chain, chain.newest, await parsePolicy(chain.text)]) {
    assert.deepEqual(parts.map(({ epoch }) => epoch), [0, 1]);
  }
  await assert.rejects(parsePolicy(vector("invalid-sibling.txt")),
    { code: "policy-chain-invalid" });
  assert.equal(await trusting(chainOf()).call(await endEpoch(g1, { by: g0 })), UNKNOWN);
});

test("the groups of a saved chain come in order", async () => {
  await assert.rejects(parsePolicy(chainOf(next1, next0)), { code: "policy-chain-malformed" });
});

test("a client follows each group", async () => {
  const { call, saved } = trusting(bundleOf(g0, g1));
  assert.deepEqual([await call(next1), await call(g0), await call(g1), await call(next0)],
    [200, 200, UNKNOWN, 200]);
  assert.equal(await saved(), chainOf(next0, next1));
});

test("a saved chain verifies the exchanges and heads of each epoch", async () => {
  const late = await endEpoch(g1, { index: 8 });
  for (const [members, last, ended] of [[g1, late, true], [next1, next1, false]]) {
    const [policy, { head }] = [chainOf(next0, last), await seal("", members)];
    assert.equal((await verify({ policy, ...(await savedExchange(members)) })).ended, ended);
    const checkpoint = `${head}\n${await signatures(members, head)}`;
    assert.equal((await verifyCheckpoint({ policy, checkpoint })).ended, ended);
  }
});

test("a client need not start at the first bundle", async () => {
  for (const given of [g1.policy, bundleOf(next0, next1)]) {
    const { call, saved } = trusting(given);
    assert.equal(await call(await endEpoch(next1)), 200);
    assert.equal((await parsePolicy(await saved())).parts.at(-1).epoch, 2);
  }
});

test("a captured group stops no other", async () => {
  const { call, saved } = trusting(chainOf());
  const keys = next0.keys.replace(next0.witnesses[3].text, g1.witnesses[3].text);
  const withKeyOfG1 = await endEpoch(g0, { to: { ...next0, keys } });
  assert.deepEqual([await call(withKeyOfG1), await call(await endEpoch(g0)), await call(g1)],
    [200, "policy-fork", 200]);
  assert.equal(await trusting(await saved()).call(g1), 200);
  assert.equal(await call(next1, chainOf(await endEpoch(g0, { signers: [0] }), next1)), 200);
});

test("a key in two groups signs for only one at a time", async () => {
  const witnesses = /(witness .*\n)+/;
  const keys = next0.keys.replace(witnesses, witnesses.exec(g1.keys)[0]);
  const sharing = await endEpoch(g0, { to: { ...next0, keys, cosignerLine: g1.cosignerLine } });
  const policy = chainOf(sharing);
  const { call } = trusting(policy);
  assert.deepEqual([await call(sharing), await call(g1)], [200, 200]);
  const check = async (members) => verify({ policy, ...(await savedExchange(members)) });
  await assert.rejects(check(sharing), { code: "origin-differs" });
  const cosignerLine = (at, head) => g1.cosignerLine(at, head.replace(g1.origin, g0.origin));
  await assert.rejects(check({ ...g1, cosignerLine }), { code: "signature-wrong" });
});

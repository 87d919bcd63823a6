// Tests how a client follows changes of members.

import assert from "node:assert/strict";
import { test } from "node:test";
import { createFetch, parsePolicy, parseResponse, send, verifyRead } from "quorate-client";
import { endEpoch, firstMembers, recorded, vector } from "./members.mjs";
import { proveRoot } from "./sealed.mjs";
import { PACKAGE, unusedUrl } from "./servers.mjs";

const { KnownPolicies } = await import(`${PACKAGE}/src/epochs.mjs`);
const { steps } = await import(`${PACKAGE}/src/verify.mjs`);

const ANY = { path: "/", fields: [] };
const UNKNOWN = "log-signature-missing";
const url = unusedUrl();
const first = await firstMembers();
const [second, rival] = [await endEpoch(first), await endEpoch(first)];
const [third, recovered] = [await endEpoch(second), await endEpoch(first, { kind: "recover" })];

const gatewayOf = (members, served = members.chain) => async (target, init) =>
  (target.endsWith("/policies") ? new Response(served) : await proveRoot(members, init));

/** Returns a client whose `call` gives the status or the error's code. */
function trusting(policy) {
  let gateway;
  const fetch = createFetch({ policy, fetch: (...sent) => gateway(...sent) });
  const callAt = (next) => {
    gateway = next;
    return fetch(url).then(({ status }) => status, ({ code }) => code);
  };
  return { fetch, callAt, call: (...served) => callAt(gatewayOf(...served)) };
}

test("a client keeps the chain, and then refuses removed keys", async () => {
  const { fetch, call } = trusting(first.policy);
  assert.deepEqual(await Promise.all([call(third), call(third)]), [200, 200]);
  assert.equal((await fetch.policy()).chainText, third.chain);
  assert.deepEqual([await call(third, ""), await call(first)], [200, UNKNOWN]);
});

test("send returns the chain for the next call", async () => {
  const { policy } = await send(url, { policy: first.policy, fetch: gatewayOf(third) });
  await assert.rejects(send(url, { policy, fetch: gatewayOf(first) }), { code: UNKNOWN });
});

test("an answer counts only under the newest proven policy", async () => {
  const unrelated = await endEpoch(await firstMembers());
  for (const [name, given, members, expected] of [
    ["unserved", first.policy, { ...first, epoch: 1 }, "policy-unserved"],
    ["cut", first.policy, { ...second, chain: second.chain.slice(0, -2) }, UNKNOWN],
    ["unrelated", first.policy, unrelated, UNKNOWN],
    ["later policy", second.policy, third, 200],
    ["earlier rival", second.chain, rival, UNKNOWN],
    ["fetched recovery", first.policy, recovered, UNKNOWN],
    ["given recovery", recovered.chain, await endEpoch(recovered), 200],
    ["later release", `# quorate-membership/2\n${first.policy}`, { ...first, epoch: 1 }, 200],
  ]) {
    assert.equal(await trusting(given).call(members), expected, name);
  }
});

test("a retry of an old entry verifies, also with the other form of its key", async () => {
  const gateway = (target, { headers }) => gatewayOf({ ...third, epoch: 0 })(target,
    { headers: headers.map(([name, value]) => [name, value.replaceAll('"', "")]) });
  assert.equal(await trusting(first.policy).callAt(gateway), 200);
});

test("an answer counts if its epoch ends meanwhile", async () => {
  const { call, callAt } = trusting(first.policy);
  assert.equal(await callAt((_, init) => call(third).then(() => proveRoot(first, init))), 200);
});

test("an answer under an ended head is refused, and the request is repeated", async () => {
  for (const to of [first, second]) {
    const { chain: policy } = await endEpoch(first, { to, index: 8 });
    let attempts = 0;
    const fetch = (target, init) => (target.endsWith("/") && attempts++ > 0
      ? new Response("", { status: 400 }) : gatewayOf(first)(target, init));
    const { failures } = await send(url, { policy, fetch }).catch((error) => error);
    assert.deepEqual(failures.map(({ error }) => error.code), ["epoch-change", "front-end"]);
  }
});

test("a failed fetch does not hide that the request arrived", async () => {
  const fetch = (target, init) => (target.endsWith("/policies")
    ? Promise.reject({ code: "ECONNREFUSED" }) : proveRoot(second, init));
  await assert.rejects(send(url, { policy: first.policy, fetch }),
    { code: "connection-broken", mayHaveExecuted: true });
});

test("a fork stops the client", async () => {
  const { call } = trusting(first.policy);
  assert.deepEqual([await call(second), await call(rival), await call(second)],
    [200, "policy-fork", "policy-fork"]);
  const [chain, fork] = [await parsePolicy(vector("chain.txt")), vector("fork.txt").toString()];
  assert.equal((await steps.mergeChain(chain, ANY, fork, chain.first)).fork.code, "policy-fork");
});

test("neither a recovery nor other cosignatures are a fork", async () => {
  const { fetch, call } = trusting(first.policy);
  const later = await endEpoch(await endEpoch(second, { kind: "recover" }));
  const same = await endEpoch(first, { to: second, signers: [1, 2, 3] });
  for (const { chain } of [later, recovered, same]) {
    assert.equal(await call(later, chain), UNKNOWN);
    assert.equal((await fetch.policy()).chainText, second.chain);
  }
});

test("the shared recovery counts only if the user gives it", async () => {
  const text = vector("recover.txt").toString();
  const given = await parsePolicy(text);
  assert.deepEqual([given.epoch, given.chainText], [2, text]);
  for (const [known, epoch] of [[given.first, 1], [await parsePolicy(vector("chain.txt")), 3]]) {
    assert.equal((await steps.mergeChain(known, ANY, text, given.first)).policy.epoch, epoch);
  }
});

test("earlier keys cannot move the start of the given epoch", async () => {
  const { call } = trusting(second.policy);
  const { chain } = await endEpoch(first, { to: second, index: 1024 });
  assert.deepEqual([await call(first, chain), await call(second)], [UNKNOWN, 200]);
});

test("reads follow the chain too", async () => {
  const served = vector("recorded/chain.txt").toString();
  const known = new KnownPolicies((await parsePolicy(served)).first);
  for (const [epoch, expected] of [[0, 0], [2, 2], [1, "epoch-change"], [0, "epoch-change"]]) {
    const saved = recorded(`read-${epoch}`);
    const check = async (policy) => ({ verdict: await verifyRead({ policy, ...saved }) });
    const response = parseResponse(saved.response);
    const live = known.verifyLive(known.chain, ANY, response, check, () => served);
    assert.equal(await live.then(({ verdict }) => verdict.epoch, ({ code }) => code), expected);
  }
});

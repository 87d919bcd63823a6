// Tests how verifiers and clients follow splits, and replacements of lost groups.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  createFetch, parsePolicy, parseRequest, parseResponse, verify, verifyCheckpoint,
} from "quorate-client";
import { FLAT, base64, endEpoch, firstMembers, sha256, vector } from "./members.mjs";
import { ORIGIN } from "./sealed.mjs";
import { PACKAGE, unusedUrl } from "./servers.mjs";

const { steps } = await import(`${PACKAGE}/src/verify.mjs`);

const DIFFERS = "origin-differs";
const CASES = JSON.parse(vector("split-exchanges.json"));
const [SPLIT, BUNDLE, FORK, RIVAL, UNNAMED, REPLACED] =
  ["split", "split-bundle", "split-fork", "lost-rival", "lost-unnamed", "lost-replaced"]
    .map((it) => vector(`${it}.txt`).toString());
const LATER = vector("lost-replaced-later.txt").toString();
const PLAIN = (await parsePolicy(SPLIT)).first.text;
const url = unusedUrl();

const epochs = ({ parts }) => parts.map(({ group, epoch }) => `${group} ${epoch}`).join(", ");

function exchange(name) {
  const { request, response } = CASES.find((it) => it.name === name);
  return {
    request: parseRequest(Buffer.from(request)), response: parseResponse(Buffer.from(response)),
  };
}

const proofOf = ({ fields }) =>
  Buffer.from(new Map(fields).get("quorate-proof").slice(1, -1), "base64").toString();

/** Returns a client whose `call` gives the status, or the code of the first attempt's error. */
function trusting(policy) {
  let gateway;
  // The exchanges bind no headers.
  const fetch = createFetch({ policy, incidental: ["*"], fetch: async (it) => gateway(it) });
  const call = (name, served = SPLIT) => {
    const { request, response } = exchange(name);
    const headers = response.fields.map((it) =>
      (it[0] === "quorate-proof" ? ["link", '</>; rel="describedby"'] : it));
    const answers = [new Response(response.body, { headers }), new Response(proofOf(response))];
    gateway = (target) => (target.includes("/policies")
      ? new Response(served) : answers.shift() ?? new Response("", { status: 400 }));
    return fetch(url + request.path, { headers: request.fields.slice(1) })
      .then(({ status }) => status, ({ failures }) => failures[0].error.code);
  };
  return { call, saved: async () => (await fetch.policy()).chainText };
}

test("the shared exchanges have their results", async () => {
  for (const { name, chain, error } of CASES) {
    const checking = verify({ policy: vector(chain), ...exchange(name) });
    assert.equal(await checking.then(() => null, ({ code }) => code), error, name);
  }
});

test("a chain with splits gives the newest bundle", async () => {
  for (const [text, expected] of [[SPLIT, "g0 2, g10 2, g11 3"], [BUNDLE, "g0 1, g10 1, g11 2"]]) {
    const chain = await parsePolicy(text);
    assert.deepEqual([chain.chainText, chain.epoch], [text, undefined]);
    for (const bundle of [chain, chain.newest, await parsePolicy(chain.text)]) {
      assert.equal(epochs(bundle), expected);
    }
  }
});

test("a parent's head verifies only up to its end", async () => {
  const check = (name) => verifyCheckpoint(
    { policy: SPLIT, checkpoint: proofOf(exchange(name).response).replace(/.*?\n\n/s, "") });
  assert.ok((await check("between the splits")).ended);
  await assert.rejects(check("the parent beyond its end"), { code: DIFFERS });
});

test("a client follows splits, and then accepts only the owner", async () => {
  for (const first of ["after two splits", "an old epoch under a half's head"]) {
    const { call, saved } = trusting(PLAIN);
    assert.deepEqual([await call(first), await saved()], [200, SPLIT]);
    for (const [name, code] of [
      ["between the splits", "epoch-change"], ["no tenant before the first split", "epoch-change"],
      ["no tenant after a split", DIFFERS], ["the parent beyond its end", DIFFERS],
      ["a sibling's head", "proof-unavailable"],
    ]) assert.equal(await call(name), code, name);
  }
});

test("a client with one part follows its halves", async () => {
  const { call, saved } = trusting((await parsePolicy(BUNDLE)).first.parts[1].text);
  assert.equal(await call("from a bundle", BUNDLE), 200);
  assert.equal(epochs(await parsePolicy(await saved())), "g10 1, g11 2");
});

test("a fork stops only its group and the halves of that", async () => {
  for (const [given, result] of [[PLAIN, "policy-fork"], [SPLIT, 200]]) {
    const { call } = trusting(given);
    await call("after two splits");
    await call("the parent beyond its end", FORK);
    assert.equal(await call("after two splits"), result);
    assert.equal(await call("an old epoch under a half's head"), result);
    assert.equal(await call("the other half"), 200);
  }
});

test("the ordering group replaces a lost group and its split", async () => {
  for (const given of [RIVAL, (await parsePolicy(RIVAL)).first.text]) {
    const { call, saved } = trusting(given);
    assert.equal(await call("a replaced half", RIVAL), 200);
    assert.equal(await call("a replacement", UNNAMED), DIFFERS);
    assert.equal(await call("a replacement", REPLACED), 200);
    assert.equal(await call("a replaced half", RIVAL), DIFFERS);
    assert.equal(await saved(), REPLACED);
  }
});

test("a replacement drops an earlier rival, and clears the fork", async () => {
  const unnamed = LATER.slice(0, LATER.lastIndexOf("end next "));
  const { first } = await parsePolicy(RIVAL);
  for (const [given, result] of [[RIVAL, 200], [first.text, "policy-fork"]]) {
    const { call, saved } = trusting(given);
    await call("a replaced half", RIVAL);
    assert.notEqual(await call("a later replacement", unnamed), 200);
    assert.equal(await call("a replaced half", RIVAL), result);
    assert.equal(await call("a later replacement", LATER), 200);
    assert.equal(await call("a replaced half", RIVAL), DIFFERS);
    assert.equal(await saved(), LATER);
  }
});

/** Returns the first bundle, and the ordering group's proof that names the recoveries. */
async function replacing(lost, ...recoveries) {
  const order = await firstMembers(FLAT, `${ORIGIN}/order`);
  const lines = recoveries.map((it) => `# quorate-replaced/1 g ${base64(sha256(it.policy))}\n`);
  const { chain } = await endEpoch(order, { rules: FLAT + lines.join("") });
  const bundle = `quorate-groups/1\npolicy g\n${lost.policy}policy order\n${order.policy}`;
  return { given: await parsePolicy(bundle), naming: chain.replace(/.*\n.*\n/, "") };
}

test("a replacement keeps the known ends before the rival", async () => {
  const lost = await firstMembers(FLAT, ORIGIN.replace("bft", "ring/g"));
  const shared = await endEpoch(lost, { index: 2 });
  const rival = await endEpoch(shared, { index: 4 });
  const last = await endEpoch(await endEpoch(lost, { to: shared, index: 1 }), { index: 8 });
  const recovered = await endEpoch(last, { kind: "recover", index: 16 });
  const { given, naming } = await replacing(lost, recovered);
  const known = await steps.mergeChain(given, {}, rival.chain);
  const { policy } = await steps.mergeChain(known.policy, {}, recovered.chain + naming, given);
  assert.deepEqual(policy.parts[0].proofs.map(({ size }) => size), [3n, 9n, 17n]);
});

test("an earlier replacement does not undo a later one", async () => {
  const lost = await firstMembers(FLAT, ORIGIN.replace("bft", "ring/g"));
  const [first, second] = await Promise.all([0, 1].map(() => endEpoch(lost, { kind: "recover" })));
  const [{ given, naming }, later] = [await replacing(lost, first, second), await endEpoch(second)];
  let known = { policy: given };
  for (const [served, last] of [[first, first], [later, later], [first, later], [second, later]]) {
    known = await steps.mergeChain(known.policy, {}, served.chain + naming, given);
    assert.deepEqual([known.policy.parts[0].text, known.fork], [last.policy, undefined]);
  }
});

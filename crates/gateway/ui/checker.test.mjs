// node --test crates/gateway/ui/checker.test.mjs

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { endEpoch, firstMembers, vector } from "../../../clients/javascript/test/members.mjs";
import { ORIGIN, savedExchange } from "../../../clients/javascript/test/sealed.mjs";
import { checkExchange, moment, parsePasted, pastedPolicy } from "./checker.mjs";

/** Returns the policy, the request and the response of a folder of test vectors. */
function example(folder = "example") {
  const base = new URL(`../../proof/testdata/${folder}/`, import.meta.url);
  const read = (name) => new Uint8Array(readFileSync(new URL(name, base)));
  return {
    policy: read("policy.txt"), request: read("request.http"), response: read("response.http"),
  };
}

const text = (bytes) => Buffer.from(bytes).toString("utf8");

/** Converts every line ending to LF, as a text area does. */
const asPasted = (bytes) => text(bytes).replace(/\r\n?/g, "\n");

test("a saved message is the same after it was pasted", () => {
  const { request, response } = example();
  for (const file of [request, response]) {
    for (const change of [
      (input) => input, (input) => `${input}\n`, (input) => input.replace(/\n$/, ""),
      (input) => `\n${input}`,
    ]) {
      assert.equal(text(parsePasted(change(asPasted(file)))), text(file));
    }
    assert.equal(text(parsePasted(text(file))), text(file));
  }
});

test("at most one line ending is added to a pasted body or removed from it", () => {
  const message = (body) => `HTTP/1.1 200 OK\nContent-Length: 3\n\n${body}`;
  const body = (input) => text(parsePasted(message(input))).split("\r\n\r\n")[1];
  for (const [input, expected] of [
    ["abc", "abc"], ["abc\n", "abc"], ["ab", "ab\n"], ["a", "a"], ["abc\n\n", "abc\n\n"],
    ["abcd", "abcd"], ["", ""],
  ]) {
    assert.equal(body(input), expected, JSON.stringify(input));
  }
  assert.equal(text(parsePasted("GET / HTTP/1.1\nHost: a\n")), "GET / HTTP/1.1\r\nHost: a\r\n\r\n");
});

test("a pasted exchange verifies, but not with a changed byte", async () => {
  const { policy, request, response } = example();
  const exchange = {
    policy: pastedPolicy(text(policy).trim()),
    request: parsePasted(asPasted(request)),
    response: parsePasted(asPasted(response)),
  };
  const { good, text: line, details } = await checkExchange(exchange);
  assert.deepEqual([good, line], [true, "verified: 3 of 4 replicas, entry 5"]);
  assert.equal(new Map(details).get("agreed at"), "2025-11-20 17:02:03.456Z");
  const changed = parsePasted(asPasted(response).replace("accepted", "rejected"));
  const verdict = await checkExchange({ ...exchange, response: changed });
  assert.equal(verdict.good, false);
  assert.match(verdict.text, /^not verified: /);
  assert.deepEqual(verdict.details, [["code", "content-digest-wrong"]]);
  assert.equal((await checkExchange({ ...exchange, policy: pastedPolicy(" ") })).good, false);
});

test("a time beyond the range of Date is shown as a number", () => {
  assert.equal(moment(0), "1970-01-01 00:00:00.000Z");
  assert.equal(moment(2n ** 62n), "4611686018427387904 ms");
});

test("the form shows a final receipt as a proof, and a soft one only as a promise", async () => {
  const whole = example("layer2");
  const replaced = (file, from, to) => new TextEncoder().encode(text(file).replace(from, to));
  const soft = replaced(whole.response, /quorate-final: [^\r]*\r\n/, "");
  const check = async (changes) => {
    const shown = await checkExchange({ ...whole, ...changes });
    return [shown.good, shown.soft ?? false, shown.text.split(":")[0]];
  };
  assert.deepEqual(await check(), [true, false, "verified"]);
  assert.deepEqual(await check({ response: soft }), [false, true, "soft"]);
  const request = replaced(whole.request, "/kv/", "/kv/x");
  for (const response of [whole.response, soft]) {
    assert.deepEqual(await check({ request, response }), [false, false, "not verified"]);
  }
});

test("the form names the group of a response, which must own the tenant", async () => {
  const file = new URL("../../proof/testdata/groups/cases.json", import.meta.url);
  const { policies, exchanges } = JSON.parse(readFileSync(file, "utf8"));
  for (const { name, policy, request, response, error } of exchanges) {
    const pasted = { request: parsePasted(request), response: parsePasted(response) };
    const { details } = await checkExchange({ policy: pastedPolicy(policies[policy]), ...pasted });
    const shown = new Map(details);
    assert.deepEqual([shown.get("code") ?? null, shown.has("group")], [error, !error], name);
  }
  assert.ok(!new Map((await checkExchange(example())).details).has("group"));
});

test("the form follows the served chain only from the given policy", async () => {
  const read = (name) =>
    readFileSync(new URL(`../../proof/testdata/epochs/recorded/${name}`, import.meta.url));
  const chain = text(read("chain.txt"));
  const first = atob(/\npolicy (.*)/.exec(chain)[1]);
  const check = async (policy, epoch, served = "") => {
    const [request, response] =
      ["request", "response"].map((it) => read(`write-${epoch}/${it}.http`));
    const { good, details } = await checkExchange({ policy, request, response }, () => served);
    return [good, new Map(details).has("ended epoch")];
  };
  assert.deepEqual(await check(first, 2, chain), [true, false]);
  assert.deepEqual(await check(pastedPolicy(chain), 1), [true, true]);
  assert.deepEqual(await check(first, 0, chain.slice(0, -2)), [true, false]);
  assert.deepEqual(await check(first, 2), [false, false]);
  assert.deepEqual(await check(example().policy, 2, chain), [false, false]);
});

test("the form follows the chain of the request's group", async () => {
  const [g0, g1] =
    await Promise.all([0, 1].map((it) => firstMembers(undefined, `${ORIGIN}/g${it}`)));
  const policy = `quorate-groups/1\npolicy g0\n${g0.policy}policy g1\n${g1.policy}`;
  for (const by of [g1, g0]) {
    const next = await endEpoch(g1, { by });
    const served = (group) => (group === "g1" ? next.chain : "");
    const { good } = await checkExchange({ policy, ...(await savedExchange(next)) }, served);
    assert.equal(good, by === g1);
  }
});

test("the form follows splits and replacements from the first policy", async () => {
  const cases = JSON.parse(vector("split-exchanges.json"));
  for (const { name, chain, request, response, error } of cases) {
    const whole = text(vector(chain));
    const policy = atob(/\npolicy (.*)/.exec(whole)[1]);
    // The page's own chain has the first split, but not the other half's epochs.
    const served = (group) => (group ? whole : whole.split(/^(?=end )/m, 2).join(""));
    const pasted = { policy, request: parsePasted(request), response: parsePasted(response) };
    const { details } = await checkExchange(pasted, served);
    assert.equal(new Map(details).get("code") ?? null, error, name);
  }
});

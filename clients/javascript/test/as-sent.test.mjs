// Tests that an accepted response answers the request that was sent, without sockets.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { Refused, createFetch, send, verify } from "quorate-client";
import { inCheckout } from "./checkout.mjs";
import { TIME_S, digestOf, makeQuorum, proveRoot, seal, signatures } from "./sealed.mjs";
import { PACKAGE } from "./servers.mjs";

const source = (name) => import(pathToFileURL(join(PACKAGE, "src", name)));
const { checkAsSent, toTolerance } = await source("as-sent.mjs");
const { steps } = await source("verify.mjs");
const testdata = (name) => readFileSync(inCheckout(`crates/proof/testdata/${name}`), "utf8");

const VECTORS = JSON.parse(testdata("as_sent.json"));
const SALT = Uint8Array.from({ length: 16 }, (_, at) => at);
const quorum = await makeQuorum();
const POLICY = `${quorum.policy}# quorate-rules/2\n`;
const WITH_SIGNER = `${POLICY}# quorate-requests/1\n`;
const LAYER2 = POLICY + testdata("layer2/policy.txt").match(/# quorate-layer2.*\n/g).join("");
const OWN_KEY = { "idempotency-key": "mine" };
const key = await crypto.subtle.generateKey("Ed25519", true, ["sign", "verify"]);

function bindingHeaders({ bound, covered = [], first_answer }) {
  const digests = bound.map(([name, value]) => {
    const hash = createHash("sha256").update(SALT).update(`${name}: ${value}`).digest();
    return `${name}=:${hash.toString("base64", 0, 16)}:`;
  });
  const fields = bound.length > 0 ? [["bound-request-fields", digests.join(", ")]] : [];
  if (first_answer) fields.push(["first-answer", "1"]);
  const covers = [...covered.map((name) => `${name};req`), ...fields.map(([name]) => name)];
  return covers.length > 0 ? [...fields, ["quorate-covers", covers.join(", ")]] : [];
}

const refusedHeader = (check, text, vector, tolerance) =>
  check({ text }, { fields: vector.sent }, { fields: bindingHeaders(vector) }, SALT, tolerance)
    .then(() => null, ({ code, message }) => code === "field-unbound" && message.split("`")[1]);

/** Returns a proven response. `added` has the headers that changed on the way. */
async function prove(request, { status = 200, code, added, headers = [], first_answer }) {
  const text = request.method === "HEAD" ? "" : JSON.stringify({ code });
  const extra = Object.fromEntries(steps.extraHeaders(request, { fields: [] }));
  const fields = [
    ["content-type", "application/problem+json"], ["content-digest", await digestOf(text)],
    ...headers, ...bindingHeaders({ bound: Object.entries({ ...extra, ...added }), first_answer }),
  ];
  const response = { status, fields, body: Buffer.from(text) };
  const lines = await steps.exchangeLines({ authority: "shop.example" }, request, response);
  const params = `(${lines.map(([name]) => name).join(" ")});tag="quorate-exchange/1"`;
  const base = [...lines, ['"@signature-params"', params]].map((line) => line.join(": "));
  const sealed = await seal(base.join("\n"), quorum);
  const proof = sealed.fields(sealed.proof(await signatures(quorum, sealed.head)));
  return new Response(text, { status, headers: [...fields, ...proof] });
}

/** Each host gives its answers in order, and repeats the last one. */
const fetchFrom = (answers, sent = []) => async (url, { method, headers }) => {
  const { host, pathname: path } = new URL(url);
  sent.push({ host, ...Object.fromEntries(headers) });
  const answer = answers[host].length > 1 ? answers[host].shift() : answers[host][0];
  if (answer instanceof Error) throw answer;
  return await prove({ method, path, query: "?", fields: headers, body: Buffer.of() }, answer);
};

async function call(answers, options = {}, init = {}) {
  const [sent, gateways] = [[], Object.keys(answers).map((host) => `http://${host}`)];
  const fetch = fetchFrom(answers, sent);
  const outcome = await createFetch({ policy: POLICY, gateways, fetch, ...options })(
    "/", { method: "PUT", ...init }).catch((error) => error);
  return {
    outcome, sent, result: outcome.code ?? outcome.status,
    order: sent.map(({ host }) => host).join(""),
    keys: [...new Set(sent.map((it) => it["idempotency-key"]).filter(Boolean))],
  };
}

const resultOf = async (answer, ...rest) => (await call({ a: [answer] }, ...rest)).result;
const ADDING = { added: { range: "bytes=0-1" } };
const REUSED = { status: 422, code: "idempotency-key-reused" };

test("the headers are judged as in the shared vectors", async () => {
  for (const vector of VECTORS.cases) {
    const { name, rules, incidental, accept_first_answer: acceptFirstAnswer, refused } = vector;
    const tolerance = toTolerance({ incidental, acceptFirstAnswer });
    const policy = rules === 1 ? quorum.policy : POLICY;
    assert.equal(await refusedHeader(checkAsSent, policy, vector, tolerance), refused, name);
  }
});

test("the signer is judged as in the shared vectors", async () => {
  for (const vector of VECTORS.signers) {
    const under = (policy) => refusedHeader(steps.checkBoundHeaders, policy, vector);
    assert.equal(await under(WITH_SIGNER), vector.refused, vector.name);
    assert.equal(await under(POLICY), null, vector.name);
  }
});

test("a page allows the browser's headers, and only its own origin", async () => {
  const tolerance = toTolerance({}, "https://a.example");
  const judge = (...bound) => refusedHeader(checkAsSent, POLICY, { sent: [], bound }, tolerance);
  assert.equal(await judge(["origin", "https://a.example"], ["sec-ch-ua", "a"]), null);
  assert.equal(await judge(["origin", "https://b.example"]), "origin");
});

test("an added header is refused, unless the option names it", async () => {
  assert.match((await call({ a: [ADDING] })).outcome.message, /`range` was added.*`incidental`/);
  assert.equal(await resultOf(ADDING, { incidental: ["Range"] }), 200);
  for (const wrong of [{ incidental: "a" }, { incidental: ["a b"] }, { acceptFirstAnswer: "no" }]) {
    assert.throws(() => createFetch({ policy: POLICY, ...wrong }), TypeError);
  }
});

test("the returned request lacks only the incidental headers that differ", async () => {
  const fetch = fetchFrom({ a: [{ added: { "x-retry-count": "0" } }] });
  const fields = [["x-retry-count", "1"]];
  const exchange = await send("http://a/", { policy: POLICY, fetch, fields });
  assert.deepEqual(exchange.verdict.unchecked, ["prefer", "x-retry-count"]);
  assert.ok(await verify({ policy: POLICY, ...exchange }));
});

test("the status page verifies a saved exchange, and shows what it leaves open", async () => {
  const page = await import(pathToFileURL(inCheckout("crates/gateway/ui/checker.mjs")));
  const exchange = await send("http://a/", {
    policy: POLICY, fetch: fetchFrom({ a: [{ ...ADDING, first_answer: true }] }),
    fields: Object.entries(OWN_KEY), incidental: ["range"], acceptFirstAnswer: true,
  });
  const { good, details } = await page.checkExchange({ policy: POLICY, ...exchange });
  assert.ok(good && new Map(details).has("first answer"));
  assert.match(new Map(details).get("unchecked headers"), /range/);
});

test("a first answer needs the option and the caller's key", async () => {
  const [answer, option] = [{ first_answer: true }, { acceptFirstAnswer: true }];
  assert.equal(await resultOf(answer, {}, { headers: OWN_KEY }), "field-unbound");
  assert.equal(await resultOf(answer, option), "field-unbound");
  assert.equal(await resultOf(answer, option, { headers: OWN_KEY }), 200);
});

test("a refusal that a copy can earn is an error, and a write keeps its key", async () => {
  for (const [status, code] of [
    [401, "signature-outside-window"], [401, "signature-wrong"], [409, "answered-before"],
    [422, "idempotency-key-reused"], [503, "replay-table-full"], [503, "layer2-behind"],
    [503, "forced-queue-full"], [400, "field-repeated"], [431, "fields-too-long"],
  ]) {
    const refusal = [{ status, code, headers: [["retry-after", "99"]] }];
    const { outcome, keys } = await call({ a: refusal, b: refusal }, { policy: LAYER2, key });
    assert.ok(outcome instanceof Refused && /outcome is unknown/.test(outcome.message), code);
    assert.deepEqual([outcome.code, keys], [code, [outcome.idempotencyKey]]);
    assert.equal((await call({ a: refusal, b: [{}] }, { policy: LAYER2 })).result, 200);
  }
});

test("a wrong clock is corrected under the same key", async () => {
  const late = { status: 401, code: "signature-outside-window" };
  const { result, sent, keys } = await call({ a: [late, {}] }, { key });
  assert.deepEqual([result, keys.length], [200, 1]);
  assert.ok(sent[1]["signature-input"].includes(`created=${TIME_S};`));
});

test("other proven errors are responses", async () => {
  assert.equal(await resultOf(REUSED, {}, { headers: OWN_KEY }), 422);
  assert.equal(await resultOf({ status: 401, code: "signature-required" }), 401);
  assert.equal(await resultOf({ status: 400, code: "field-value" }), 400);
});

test("a read replaces a spoiled key, unless it is the caller's", async () => {
  for (const method of ["GET", "HEAD"]) {
    for (const [answers, headers, expected] of [
      [{ a: [ADDING], b: [{}] }, {}, [200, "ab", 2]],
      [{ a: [new Error("reset")], b: [REUSED, {}] }, {}, [200, "abb", 2]],
      [{ a: [REUSED], b: [REUSED] }, {}, [REUSED.code, "ab", 2]],
      [{ a: [ADDING], b: [ADDING] }, OWN_KEY, ["field-unbound", "ab", 1]],
    ]) {
      const { result, order, keys } = await call(answers, {}, { method, headers });
      assert.deepEqual([result, order, keys.length], expected);
    }
  }
});

test("every error after an execution has the first request's key", async () => {
  const to = (status, location) => ({ status, headers: [["location", location]] });
  const forced = to(202, `/.well-known/quorate-layer2/answer/${"0".repeat(32)}`);
  for (const [code, answers, options, init] of [
    [REUSED.code, [to(307, "/b"), REUSED]],
    [REUSED.code, [forced, REUSED], { policy: LAYER2 }],
    ["content-digest-wrong", [to(303, "/b"), {}], {}, { integrity: "sha256-a" }],
    ["too-old", [{}], { maxAge: 1 }],
  ]) {
    const { outcome, keys } = await call({ a: answers }, options, init);
    assert.deepEqual([outcome.code, outcome.idempotencyKey], [code, keys[0]]);
  }
});

test("a signature covers the headers that must arrive", async () => {
  for (const [policy, prefer, expected] of [
    [quorum.policy, "a", ["cookie"]], [POLICY, "a", ["cookie", "prefer", "x-a"]],
    [WITH_SIGNER, "wait=final", ["cookie", "x-a"]],
  ]) {
    const names = ["cookie", "prefer", "user-agent", "via", "x-a", "x-b", "x_c"];
    const headers = names.map((name) => [name, prefer]);
    const options = { policy, key, incidental: ["x-b", "cookie"] };
    const input = (await call({ a: [{}] }, options, { headers })).sent[0]["signature-input"];
    assert.deepEqual(names.filter((name) => input.includes(`"${name}"`)), expected);
    assert.equal(input.endsWith(';tag="quorate-complete"'), policy === WITH_SIGNER);
  }
});

test("a response to an unsigned copy is refused", async () => {
  const keyId = Buffer.from(await crypto.subtle.exportKey("raw", key.publicKey)).toString("base64");
  const answers = { a: [{}], b: [{ added: { "quorate-signer": keyId } }] };
  const { result, order, keys } = await call(answers, { policy: WITH_SIGNER, key });
  assert.deepEqual([result, order, keys.length], [200, "ab", 1]);
});

test("a guessed Content-Type is named if nothing else changed", async () => {
  const [guessed, other] = [["Content-Type", "text/plain"], ["ETag", '"1"']];
  const [named, old] = [/without its Content-Type: a front end/, /^the entry is not in the log/];
  for (const [added, message] of [[[guessed], named], [[other], old], [[guessed, other], old]]) {
    for (const form of ["mine", '"mine"']) {
      const fetch = async (_, init) => {
        const headers = { ...Object.fromEntries(init.headers), "idempotency-key": form };
        const response = await proveRoot(quorum, { headers });
        return new Response(response.body, { headers: [...response.headers, ...added] });
      };
      const verifying = createFetch({ policy: quorum.policy, gateways: ["http://a"], fetch });
      await assert.rejects(verifying("/", { headers: OWN_KEY }), { code: "not-in-log", message });
    }
  }
});

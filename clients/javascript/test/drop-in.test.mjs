// Tests hanging servers, the outcome in errors, and the options of `fetch`, without a cluster.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import {
  createFetch, fetchFinal, parseRequest, parseResponse, send, verifyReceipt,
} from "quorate-client";
import { inCheckout } from "./checkout.mjs";
import { makeQuorum, proveRoot } from "./sealed.mjs";
import { SLOW, serve, stopMocks, unusedUrl } from "./servers.mjs";

after(stopMocks);

const quorum = await makeQuorum();
const { policy } = quorum;
const [HEDGED, SOON] = [{ hedgeAfter: 0.01 }, { timeout: 60_000 }];
const prove = (init) => proveRoot(quorum, init);
const hang = ({ signal }) => once(signal, "abort").then(() => Promise.reject(signal.reason));
const refuse = (status) => () => Response.json({ code: "no", proven: false }, { status });
const fail = (code) => () => Promise.reject(new TypeError("failed", { cause: { code } }));
const errorOf = (promise) => promise.then(() => assert.fail("it succeeded"), (error) => error);

/** Each host gives its answers in order, and repeats the last one. */
function world(hosts, options) {
  const [sent, gateways] = [[], Object.keys(hosts).map((host) => `http://${host}`)];
  const fetch = async (url, init) => {
    const { host } = new URL(url);
    sent.push({ ...init, host, key: new Headers(init.headers).get("idempotency-key") });
    return await (hosts[host].length > 1 ? hosts[host].shift() : hosts[host][0])(init);
  };
  const call = createFetch({ policy, gateways, fetch, ...SLOW, ...options });
  return { sent, gateways, fetch, call, order: () => sent.map(({ host }) => host).join("") };
}

test("gateways that hang are overtaken, and then come last", SOON, async () => {
  const stall = () => new Response(new ReadableStream());
  const { call, sent, order } = world({ a: [hang], b: [stall], c: [refuse(503), prove] }, HEDGED);
  assert.equal((await call("/")).gateway, "http://c");
  assert.equal(new Set(sent.map(({ key }) => key)).size, 1);
  assert.ok(sent[0].signal.aborted && sent[1].signal.aborted);
  await call("/");
  assert.match(order(), /^abccc/);
});

test("a refusal does not end a slow attempt", SOON, async () => {
  const events = new EventEmitter();
  const { call, order } = world({
    a: [(init) => once(events, "asked").then(() => prove(init))],
    b: [() => (events.emit("asked"), refuse(400)())],
  }, HEDGED);
  assert.deepEqual([(await call("/")).gateway, order()], ["http://a", "ab"]);
});

test("a final receipt comes from the sequencer that answers", SOON, async () => {
  const read = (name) => readFileSync(inCheckout(`crates/proof/testdata/layer2/${name}`));
  const [policy, request] = [read("policy.txt"), parseRequest(read("request.http"))];
  const response = parseResponse(read("response.http"), request.method);
  const at = response.fields.findIndex(([name]) => name === "quorate-final");
  const final = Buffer.from(response.fields.splice(at, 1)[0][1], "base64");
  const { fetch, gateways: servers } =
    world({ a: [hang], b: [() => new Response("", { status: 202 }), () => new Response(final)] });
  const verdict = await verifyReceipt({ policy, request, response });
  const exchange = structuredClone({ verdict, request, response, servers });
  assert.ok((await fetchFinal(exchange, { policy, fetch, ...SLOW })).verdict.verified);
});

test("writes that share a signal get their own keys, and their gateway comes last", async () => {
  const abort = new AbortController();
  const last = (init) => Promise.all([hang(init), abort.abort()]);
  const { call, sent, order } = world({ a: [hang, last], b: [prove] });
  const methods = ["PUT", "POST"];
  const calls = methods.map((method) => call("/", { method, signal: abort.signal }));
  const errors = await Promise.all(calls.map(errorOf));
  assert.deepEqual(errors.map((it) => [it.name, it.mayHaveExecuted, it.idempotencyKey]),
    methods.map((method) => ["AbortError", true, sent.find((it) => it.method === method).key]));
  await call("/");
  assert.equal(order(), "aab");
});

test("a failure to connect hides no attempt that arrived", async () => {
  for (const [answer, code, mayHaveExecuted] of [
    [fail("ECONNREFUSED"), "connect", false], [fail("ECONNRESET"), "connection-broken", true],
    [refuse(400), "no", true], [() => new Response(), "field-missing", true],
  ]) {
    const { call, sent } = world({ a: [answer, fail("ECONNREFUSED")] });
    const error = await errorOf(call("/", { method: "PUT" }));
    assert.deepEqual([error.code, error.mayHaveExecuted, error.idempotencyKey],
      [code, mayHaveExecuted, sent[0].key]);
    assert.equal(structuredClone(error).message, error.message);
  }
});

test("a front end is not asked before its Retry-After", async () => {
  for (const time of ["9999", "Fri, 01 Jan 2100 00:00:00 GMT"]) {
    const busy = () => new Response("", { status: 429, headers: { "retry-after": time } });
    const { call, order } = world({ a: [busy], b: [refuse(503), prove] });
    await call("/");
    assert.equal(order(), "abb");
  }
});

test("the platform gets the options that it implements", async () => {
  const dispatcher = { dispatch() {} };
  const init = { dispatcher, keepalive: true, priority: "low", proxy: "a", mode: "same-origin" };
  const [plain, preset] = [world({ a: [prove] }), world({ a: [prove] }, { dispatcher })];
  await Promise.all([plain.call("/", init), preset.call("/")]);
  for (const name of Object.keys(init)) assert.equal(plain.sent[0][name], init[name]);
  assert.equal(preset.sent[0].dispatcher, dispatcher);
});

test("the referrer and the mode arrive as with the platform's fetch", async () => {
  const seen = [];
  const url = await serve(({ headers }, out) => {
    seen.push([headers.referer, headers["sec-fetch-mode"]]);
    out.end();
  });
  const policies = ["", "origin", "unsafe-url", "origin-when-cross-origin"];
  for (const init of [
    { mode: "same-origin" }, { mode: "no-cors" },
    ...policies.map((referrerPolicy) => ({ referrer: "http://a.example/b?c#d", referrerPolicy })),
  ]) {
    await fetch(url, init);
    await errorOf(createFetch({ policy, ...SLOW })(url, init));
    assert.deepEqual(seen.pop(), seen.pop());
  }
});

test("a view of bytes is sent whole", async () => {
  const { call, sent, fetch } = world({ a: [refuse(400)] });
  const { buffer } = new TextEncoder().encode("ab");
  const body = ReadableStream.from([new Uint16Array(buffer), new DataView(buffer)]);
  await errorOf(call("/", { method: "PUT", body, duplex: "half" }));
  await errorOf(send("http://a", { policy, fetch, method: "PUT", body: buffer }));
  assert.deepEqual(sent.map((it) => `${Buffer.from(it.body)}`), ["abab", "ab"]);
});

test("what cannot take effect is refused", async () => {
  const { call } = world({ a: [prove] });
  for (const attempt of [
    () => call("/", { cache: "only-if-cached", mode: "same-origin" }),
    () => call({ url: "http://a/", method: "PUT" }),
    () => send(unusedUrl(), { policy, method: "PUT", body: new Blob(["a"]) }),
    () => send(unusedUrl(), { policy, headers: { a: "b" } }),
  ]) {
    await assert.rejects(attempt, { name: "Unsendable", mayHaveExecuted: false });
  }
});

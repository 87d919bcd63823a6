// Tests aborts, timeouts, size limits and options against mock gateways. It needs no cluster.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { Readable, pipeline } from "node:stream";
import { after, test } from "node:test";
import { createFetch } from "quorate-client";
import { example } from "./sealed.mjs";
import { SLOW, serve, stopMocks, unusedUrl } from "./servers.mjs";

const { policy } = example();
const fetchAt = (gateways, options) => createFetch({ policy, gateways, ...SLOW, ...options });
const unsent = { fetch: () => assert.fail("the request was sent") };

after(stopMocks);

/** Starts a gateway that never ends a response. It emits each one as "response". */
async function stalling() {
  const events = new EventEmitter();
  return { events, url: await serve((_, out) => events.emit("response", out)) };
}

test("an abort rejects with its reason, and closes the connection", async () => {
  for (const start of [() => {}, (out) => new Promise((done) => out.write("a", done))]) {
    const [{ events, url }, abort, reason] = [await stalling(), new AbortController(), new Error()];
    const rejected =
      assert.rejects(fetchAt([url])("/", { signal: abort.signal }), (error) => error === reason);
    const [out] = await once(events, "response");
    const closed = once(out, "close");
    await start(out);
    abort.abort(reason);
    await Promise.all([rejected, closed]);
  }
});

test("a request that is already aborted is not sent", async () => {
  const fetched = fetchAt([unusedUrl()], unsent)("/", { signal: AbortSignal.abort() });
  await assert.rejects(fetched, { name: "AbortError" });
});

test("an abort ends the reading of the request's body", async () => {
  const abort = new AbortController();
  const body = new ReadableStream({ pull: () => abort.abort() }, { highWaterMark: 0 });
  const init = { method: "POST", body, duplex: "half", signal: abort.signal };
  await assert.rejects(fetchAt([unusedUrl()], unsent)("/", init), { name: "AbortError" });
});

test("a silent gateway and a stalled body time out", async () => {
  for (const handler of [() => {}, (_, out) => out.write("a")]) {
    const fetch = fetchAt([await serve(handler)], { maxTime: 0.2 });
    await assert.rejects(fetch("/"), { name: "NoResponse", code: "timed-out" });
  }
});

test("after a timeout, the next gateway gets the same key", async () => {
  const [gateways, attempts] = [[unusedUrl(), unusedUrl()], []];
  const fetch = async (url, { headers, signal }) => {
    attempts.push([url, new Headers(headers).get("idempotency-key")]);
    if (url.startsWith(gateways[1])) return new Response("unproven");
    await once(signal, "abort");
    throw signal.reason;
  };
  const error = await fetchAt(gateways, { fetch, attemptTime: 0.05 })("/").catch((it) => it);
  assert.equal(error.failures[0].error.code, "timed-out");
  assert.deepEqual(attempts.slice(0, 2), gateways.map((it) => [`${it}/`, error.idempotencyKey]));
});

test("an endless response is cut off", async () => {
  const endless = await serve((_, out) => {
    pipeline(new Readable({ read() { this.push(Buffer.alloc(1 << 16)); } }), out, () => {});
  });
  const fetch = fetchAt([endless], { maxBytes: 1 << 20 });
  await assert.rejects(fetch("/"), { code: "answer-too-large" });
});

test("an endless request is not sent", async () => {
  const body = new ReadableStream({ pull: (stream) => stream.enqueue(new Uint8Array(1024)) });
  const fetch = fetchAt([unusedUrl()], { ...unsent, maxBytes: 1 << 16 });
  await assert.rejects(fetch("/", { method: "PUT", body, duplex: "half" }),
    { name: "Unsendable", code: "body-too-large" });
});

test("a request for another site is not sent", async () => {
  await assert.rejects(fetchAt([unusedUrl()], unsent)(unusedUrl()), { code: "no-gateway" });
});

test("an invalid option is a TypeError", () => {
  for (const option of [{ wait: "later" }, { maxAge: "1" }, { maxTime: NaN }, { maxBytes: null }]) {
    const message = new RegExp(`^${Object.keys(option)[0]} must be `);
    assert.throws(() => createFetch({ policy, ...option }), { name: "TypeError", message });
  }
});

/**
 * Returns the second of virtual time at which the next gateway is asked. The first one hangs, or
 * sends this response after 4 s and hangs then.
 */
async function failoverTime({ mock }, maxTime, response) {
  let [now, askedAt] = [0, undefined];
  mock.method(performance, "now", () => now);
  mock.timers.enable({ apis: ["setTimeout"] });
  const tick = (ms) => {
    now += ms;
    mock.timers.tick(ms);
  };
  const [gateways, abort] = [[unusedUrl(), unusedUrl()], new AbortController()];
  const fetch = async (url, { signal }) => {
    if (url.startsWith(gateways[1])) {
      askedAt = now / 1000;
      abort.abort();
    } else if (response && now === 0) {
      tick(4000);
      return response;
    }
    while (!signal.aborted) tick(1000);
    throw signal.reason;
  };
  const options = { fetch, maxTime, attemptTime: 15 };
  await assert.rejects(fetchAt(gateways, options)("/", { signal: abort.signal }));
  mock.reset();
  return askedAt;
}

test("a silent gateway leaves half of the time to an untried one", async (context) => {
  assert.equal(await failoverTime(context, 12), 6);
});

test("a linked proof gets only the rest of its attempt's time", async (context) => {
  const headers = { "quorate-index": "5", "link": '</>; rel="describedby"' };
  for (const [maxTime, end] of [[12, 6], [100, 15]]) {
    assert.equal(await failoverTime(context, maxTime, new Response("tea", { headers })), end);
  }
});

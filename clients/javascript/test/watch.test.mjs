// Tests `watch` against gateways that are honest, old, down or Byzantine.

import assert from "node:assert/strict";
import { once } from "node:events";
import { beforeEach, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createFetch } from "quorate-client";
import { ORIGIN, makeQuorum } from "./sealed.mjs";
import { serve, stopMocks } from "./servers.mjs";
import { Log, connect } from "./watched.mjs";

const [NEVER, TIMEOUT, INTERVAL] = [600, 0.6, 0.05];
const quorum = await makeQuorum();
let log;
beforeEach(() => void (log = new Log(quorum)));

const gateway = (changes) => ({ signal: log.signal, read: log.read, ...changes });
const textOf = async (states) => (await states.next()).value.text();
const later = (seconds, action) => setTimeout(action, seconds * 1000);
const gaps = (times) => times.slice(1).map((time, at) => (time - times[at]) / 1000);
const down = () => Promise.reject(new TypeError("fetch failed"));
const hang = ({ signal }) => once(signal, "abort").then(down);
const refuse = (status) => () => Response.json({ proven: false, code: "no" }, { status });
const forged = async (request) => new Response("rum", await log.read(request));

/** Returns the states after the first one. */
async function watch(gateways, { policy = quorum.policy, path = "/tea", ...init } = {}) {
  const fetch = createFetch({ policy, hedgeAfter: NEVER, incidental: ["*"], ...connect(gateways) });
  const states = fetch.watch(path, { timeout: TIMEOUT, interval: INTERVAL, ...init });
  assert.equal(await textOf(states), "a");
  return states;
}

test("a signal causes a read, and only a change is yielded", async () => {
  const honest = gateway();
  const states = await watch([honest], { timeout: NEVER });
  log.append("a");
  later(0.5, () => log.append("b", "c"));
  assert.equal(await textOf(states), "c");
  const { reads, polls } = honest;
  assert.deepEqual([reads[0], reads.at(-1), polls[0]], ["current", "after=3", "?after=1"]);
});

test("reads keep their interval", async () => {
  const [states, start] = [await watch([gateway()], { timeout: NEVER }), performance.now()];
  for (const value of "bcdef") {
    log.append(value);
    assert.equal(await textOf(states), value);
  }
  assert.ok(performance.now() - start >= 4000 * INTERVAL);
});

test("without signals, each timeout has a current read at the next gateway", async () => {
  const [old, garbage] = [() => log.head(1), () => new Response(Buffer.of(255))];
  for (const signal of [old, garbage, refuse(404), refuse(429), down, hang]) {
    log = new Log(quorum);
    const [first, second] = [gateway({ signal }), gateway({ signal })];
    const states = await watch([first, second]);
    log.append("b");
    assert.equal(await textOf(states), "b");
    assert.deepEqual([first.reads, second.reads], [["current"], ["current"]]);
    assert.ok(first.polls.length + second.polls.length <= 8);
  }
});

test("the next gateway signals when one dies", async () => {
  const honest = gateway();
  const states = await watch([gateway({ signal: down }), honest], { timeout: NEVER });
  log.append("b");
  assert.deepEqual([await textOf(states), honest.reads], ["b", ["after=1"]]);
});

test("an absurd size reaches no other gateway, and costs one entry per timeout", async () => {
  for (const count of [0, 1]) {
    log = new Log(quorum);
    const others = Array.from({ length: count }, gateway);
    const states = await watch([gateway({ signal: () => log.head(2n ** 62n) }), ...others]);
    later(4 * TIMEOUT, () => log.append("b"));
    assert.equal(await textOf(states), "b");
    const sent = others.flatMap(({ polls, reads }) => [...polls, ...reads]);
    assert.ok(sent.every((it) => Number(it.split("=")[1] ?? 0) <= log.values.length));
    assert.ok(log.orderedAt.length > 0 && gaps(log.orderedAt).every((gap) => gap >= TIMEOUT));
  }
});

test("signals of old states do not extend the timeout", async () => {
  const slow = gateway({
    signal: ({ after }) => log.head(after + 1),
    read: (request) => log.prove(request, "a", request.after ?? 0),
  });
  const honest = gateway();
  const states = await watch([slow, honest]);
  log.append(...Array(10_000).fill("a"), "b");
  assert.deepEqual([await textOf(states), honest.reads], ["b", ["current"]]);
});

test("a failed read is followed by a current one at the next gateway", async () => {
  for (const failing of [forged, refuse(503), hang]) {
    log = new Log(quorum);
    const first = gateway({ read: (it) => (log.values.length > 1 ? failing : log.read)(it) });
    const honest = gateway();
    const states = await watch([first, honest]);
    log.append("b");
    assert.deepEqual([await textOf(states), honest.reads], ["b", ["current"]]);
    assert.ok(first.reads.length <= 2);
  }
});

test("an older state is never yielded", async () => {
  const answers = [["a", 5], ["old", 4], ["b", 6]];
  const read = (request) => log.prove(request, ...answers.shift());
  assert.equal(await textOf(await watch([gateway({ signal: hang, read })])), "b");
});

test("a whole timeout follows an ordered read", async () => {
  const ordering = gateway({ read: log.order });
  const states = await watch([ordering]);
  for (const value of "bc") {
    log.append(value);
    assert.equal(await textOf(states), value);
  }
  assert.ok(gaps(log.orderedAt).every((gap) => gap >= TIMEOUT / 2));
  assert.deepEqual([log.orderedAt.length, ordering.polls], [3, []]);
});

test("a short pause follows an ordered read while the program restarts", async () => {
  const restarting = gateway();
  const states = await watch([restarting], { timeout: NEVER });
  restarting.read = log.order;
  log.append("b");
  assert.equal(await textOf(states), "b");
  restarting.read = log.read;
  log.append(..."bbbbbc");
  assert.deepEqual([await textOf(states), log.orderedAt.length], ["c", 1]);
});

test("two idle watchers add nothing to the log once the program is back", async () => {
  const read = (request) => {
    const isRestarting = log.values.length > 1 && log.orderedAt.length < 3;
    return isRestarting ? log.order(request) : log.read(request);
  };
  const watchers = [await watch([gateway({ read })]), await watch([gateway({ read })])];
  log.append("b");
  assert.deepEqual(await Promise.all(watchers.map(textOf)), ["b", "b"]);
  later(2 * TIMEOUT, () => log.append("c"));
  assert.deepEqual(await Promise.all(watchers.map(textOf)), ["c", "c"]);
  assert.equal(log.orderedAt.length, 3);
});

test("reads that get 429 after a signal are repeated after a pause", async () => {
  const busy = gateway();
  const states = await watch([busy], { timeout: NEVER });
  const refusedAt = [];
  busy.read = (request) => {
    if (refusedAt.length === 4) return log.read(request);
    refusedAt.push(performance.now());
    return refuse(429)();
  };
  log.append("b");
  assert.equal(await textOf(states), "b");
  assert.ok(refusedAt[3] - refusedAt[0] >= 2000 * INTERVAL);
});

test("a watcher outlasts an outage, even if a Byzantine gateway remains", async () => {
  for (const read of [down, forged]) {
    log = new Log(quorum);
    const honest = gateway({ signal: down });
    const states = await watch([honest, gateway({ signal: hang, read })]);
    honest.read = down;
    log.append("b");
    later(3 * TIMEOUT, () => (honest.read = log.read));
    assert.equal(await textOf(states), "b");
    assert.ok(honest.reads.length < 25);
  }
});

test("it throws if every gateway fails permanently", async () => {
  const gateways = [gateway({ read: forged }), gateway({ read: forged })];
  await assert.rejects(watch(gateways), { name: "NotVerified" });
});

test("an invalid argument throws before any request", async () => {
  for (const init of [
    { timeout: 0 }, { interval: NaN }, { method: "PUT" }, { path: "http://other.example/" },
    { headers: { "idempotency-key": "mine" } }, { headers: { "quorate-read": "current" } },
  ]) {
    const honest = gateway();
    await assert.rejects(watch([honest], init), TypeError);
    assert.deepEqual(honest.reads, []);
  }
});

test("only a gateway of the tenant's group signals", async () => {
  const groups = await Promise.all(["g0", "g1"].map((it) => makeQuorum(`${ORIGIN}/${it}`)));
  const parts = groups.map(({ policy }, at) =>
    `policy g${at}\n# quorate-rules/2\n# quorate-tenant/1 path /{tenant}\n${policy}`);
  const [own, other] = groups.map((it) => new Log(it));
  other.append(..."xxxxxxxxx");
  const [foreign, home] = [other, own].map(({ signal }) => ({ signal, read: own.read }));
  const policy = `quorate-groups/1\n${parts.join("")}`;
  const states = await watch([foreign, home], { policy, path: "/b", timeout: NEVER });
  later(0.3, () => own.append("b"));
  assert.deepEqual([await textOf(states), home.reads, foreign.polls], ["b", ["after=1"], [""]]);
});

test("an abort ends any wait, and neither it nor `break` leaves a timer", async () => {
  const timers = () => process.getActiveResourcesInfo().filter((it) => it === "Timeout").length;
  const before = timers();
  const stalling = { signal: () => log.head(9), read: (it) => (it.after ? hang : log.read)(it) };
  for (const changes of [{}, { read: log.order }, { signal: down }, stalling]) {
    const abort = new AbortController();
    const states = await watch([gateway(changes)], { timeout: NEVER, signal: abort.signal });
    const rejected = assert.rejects(states.next(), { name: "AbortError" });
    await sleep(200);
    abort.abort();
    await rejected;
  }
  const states = await watch([gateway()], { timeout: NEVER });
  log.append("b");
  for await (const response of states) if (response.ok) break;
  assert.equal(timers(), before);
});

test("an abort closes the connection that waits for a signal", async (context) => {
  context.after(stopMocks);
  const abort = new AbortController();
  let closed;
  const url = await serve((_, response) => {
    closed = once(response, "close");
    abort.abort();
  });
  const states = await watch([gateway({ signal: ({ signal }) => fetch(url, { signal }) })], {
    timeout: NEVER, signal: abort.signal,
  });
  await assert.rejects(states.next(), { name: "AbortError" });
  await closed;
});

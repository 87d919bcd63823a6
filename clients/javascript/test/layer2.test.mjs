// Tests the client against `quorate dev --layer2`. The tests share one cluster and run in order, so
// the kill comes last.

import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { after, before, beforeEach, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  createFetch, fetchFinal, fetchForced, fetchVerified, send, sentence, verifyReceipt,
} from "quorate-client";
import { inCheckout } from "./checkout.mjs";
import {
  NEEDS_BINARY, SLOW, readmeBlocks, relay, run, runBlock, startCluster,
} from "./servers.mjs";

const RECEIPT = "/.well-known/quorate/receipt/";
let ready, leader, standby, url, options;

async function start() {
  ready = await startCluster("--layer2");
  options = { policy: ready.policy, ...SLOW };
  await findLeader();
  await fetchVerified(url, { ...options, method: "PUT", body: "tea", also: [standby.gateway] });
}

/** Runs before each test, because the roles can change on a busy machine. */
async function findLeader() {
  [leader, standby] = await waitForPair();
  url = `${leader.gateway}/kv/a`;
}

async function waitForPair() {
  for (const deadline = Date.now() + 120_000; Date.now() < deadline; await sleep(50)) {
    for (const order of [ready.sequencers, [...ready.sequencers].reverse()]) {
      const status = await (await fetch(`${order[0].gateway}/.well-known/quorate/status`)).json();
      if (status.role === "leading" && status.paired) return order;
    }
  }
  return assert.fail("the sequencers did not pair");
}

/** Starts a mock that forwards each request to a sequencer, and changes the response. */
async function mock({ gateway }, change) {
  const after = (response, request) => void change(request, response);
  return `${await relay(gateway, { after })}/kv/a`;
}

/** Starts a mock of the leader that answers every request for a final receipt in this way. */
const mockReceipts = (page) => mock(leader, (request, response) => {
  if (request.path.startsWith(RECEIPT)) Object.assign(response, page);
});

const text = ({ response }) => Buffer.from(response.body).toString();

function testHonestServers() {
  test("a promise comes first, and its proof later", async () => {
    const promised = await send(`${standby.gateway}/kv/a`, { ...options, also: [leader.gateway] });
    const { verified, synced, finalBy, time, place } = promised.verdict;
    assert.deepEqual([verified, synced, finalBy > time], [false, true, true]);
    const { verdict } = await fetchFinal(promised, options);
    assert.deepEqual([verdict.verified, verdict.place], [true, place]);
    assert.equal((await send(`${leader.gateway}/kv/none`, options)).response.status, 404);
  });

  test("a final receipt must not be from before the floor", async () => {
    const [late, differs] = [{ ...options, read: "after=1000000" }, { code: "index-differs" }];
    await assert.rejects(fetchVerified(url, late), differs);
    await assert.rejects(fetchFinal(await send(url, late), options), differs);
    const final = await fetchFinal(await send(url, { ...options, read: "after=1" }), options);
    final.request.fields.push(["Quorate-Read", late.read]);
    await assert.rejects(verifyReceipt({ ...final, policy: options.policy }), differs);
  });

  test("a retry gets the first response, unless it is too old", async () => {
    const key = randomUUID();
    const first = await send(url, { ...options, fields: [["Idempotency-Key", key]] });
    for (const wait of ["soft", "final"]) {
      const retry = { ...options, wait, fields: [["Idempotency-Key", `"${key}"`]] };
      assert.equal((await send(url, { ...retry, maxAge: 600 })).verdict.place, first.verdict.place);
      await assert.rejects(send(url, { ...retry, maxAge: -60 }), { code: "too-old" });
    }
  });

  test("a forced request is proven, and its response is fetched", async () => {
    const queued = await send(`${ready.gateways[1]}/kv/a`, options);
    assert.deepEqual([queued.response.status, queued.verdict.verified], [202, true]);
    const answer = await fetchForced(queued, options);
    assert.deepEqual([text(answer), answer.verdict.verified], ["tea", true]);
  });

  test("the command prints the verdicts of quorate curl", async () => {
    const client = inCheckout("examples/clients/javascript/client.mjs");
    const servers = ["--also", url, `${standby.gateway}/kv/a`];
    const command = [client, "--policy", ready.policyFile, "--max-time", "300", ...servers];
    const cases = [[[], /^soft: sequencer s/], [["--wait", "final"], /^verified: /]];
    for (const [flags, line] of cases) {
      const { stdout, stderr } = await run(process.execPath, [...command, ...flags]);
      assert.equal(stdout, "tea");
      assert.match(stderr, line);
    }
  });
}

function testDropIn() {
  const fetchWith = (more) =>
    createFetch({ ...options, gateways: [standby.gateway, leader.gateway], ...more });

  test("the README's program gets a promise, and then its proof", async () => {
    const [code, ...others] = readmeBlocks("js").filter((code) => code.includes("wait:"));
    assert.deepEqual(others, []);
    await runBlock(code, ready);
  });

  test("a watcher polls for final receipts", async () => {
    const fetch = fetchWith({ wait: "soft" });
    const states = fetch.watch("/kv/watched", { timeout: 1 });
    assert.equal((await states.next()).value.status, 404);
    await fetch("/kv/watched", { method: "PUT", body: "tea" });
    const { value } = await states.next();
    assert.deepEqual([await value.text(), value.verdict.verified], ["tea", true]);
  });

  test("the drop-in returns a promise only on request, and marks it", async () => {
    for (const [wait, marks] of [
      [undefined, [true, "verified", false, true]], ["soft", [false, "soft", true, false]],
    ]) {
      const { verdict, headers } = await fetchWith({ wait, key: ready.key })("/kv/a");
      const receipts = [headers.has("quorate-soft"), headers.has("quorate-final")];
      assert.deepEqual([verdict.verified, headers.get("quorate-verdict"), ...receipts], marks);
    }
  });

  test("the drop-in returns the response to a forced request, and not the 202", async () => {
    const fetch = fetchWith({ gateways: ready.gateways.slice(0, 2), key: ready.key });
    const response = await fetch("/kv/forced", { method: "PUT", body: "tea" });
    assert.deepEqual([response.status, response.verdict.verified], [201, true]);
    assert.equal(await (await fetch("/kv/forced")).text(), "tea");
  });

  test("a sequencer that drops a request header is caught", async () => {
    const gateways = [await relay(leader.gateway, { before: (it) => delete it.headers["x-a"] })];
    for (const wait of ["soft", "final"]) {
      const fetched = fetchWith({ gateways, wait })("/kv/a", { headers: { "x-a": "1" } });
      await assert.rejects(fetched, { code: "field-unbound" });
    }
  });
}

function testByzantineServers() {
  test("a forged response is rejected, and the next server gets the same key", async () => {
    const keys = [];
    // On a slow machine, the client also asks for the status.
    const note = ({ path, headers }) => path === "/kv/a" && keys.push(headers["idempotency-key"]);
    const forging = await mock(leader, (request, response) => {
      note(request);
      const digest = createHash("sha256").update((response.body = "rum")).digest("base64");
      response.headers["content-digest"] = `sha-256=:${digest}:`;
    });
    const also = [await mock(standby, note)];
    await assert.rejects(send(forging, { ...options, also }), { code: "receipt-signature" });
    assert.deepEqual(keys, [keys[0], keys[0]]);
    await assert.rejects(fetchVerified(forging, options), { code: "receipt-other" });
    assert.equal(text(await send(forging, { ...options, also: [url] })), "tea");
  });

  test("a soft receipt never passes for a final one", async () => {
    const withholding = await mock(leader, (_, { headers }) => delete headers["quorate-final"]);
    await assert.rejects(fetchVerified(withholding, options), { code: "layer2-not-final" });
    const fields = [["Prefer", "return=minimal"]];
    assert.ok((await fetchVerified(url, { ...options, fields, wait: "soft" })).verdict.verified);
  });

  test("a swapped final receipt is rejected", async () => {
    const { response } = await fetchFinal(await send(url, options), options);
    const body = Buffer.from(new Map(response.fields).get("quorate-final").slice(1, -1), "base64");
    const promised = await send(await mockReceipts({ status: 200, body }), options);
    // As in Rust, the bound headers are checked first, and the other receipt has another salt.
    await assert.rejects(fetchFinal(promised, options), { code: "field-unbound" });
    promised.servers.push(leader.gateway);
    assert.ok((await fetchFinal(promised, options)).verdict.verified);
  });

  test("a pending or lost receipt is not a proof", async () => {
    const stalled = await send(await mockReceipts({ status: 202 }), options);
    const code = "layer2-not-final";
    await assert.rejects(fetchFinal(stalled, { ...options, maxTime: 2 }), { code });
    const lost = await send(url, options);
    lost.verdict.receipt = "0".repeat(32);
    await assert.rejects(fetchFinal(lost, options), { code: "not-found" });
  });
}

describe("layer 2", NEEDS_BINARY, () => {
  before(start);
  beforeEach(findLeader);
  after(() => ready?.stop());
  testHonestServers();
  testDropIn();
  testByzantineServers();

  test("when the leader is killed, its promise holds and the standby answers", async () => {
    let first, both;
    while (first?.verdict.standby !== standby.name) {
      await findLeader();
      both = { ...options, also: [standby.gateway] };
      first = await send(url, { ...both, method: "PUT", body: "milk" });
    }
    process.kill(leader.pid, "SIGKILL");
    const second = await send(url, both);
    assert.equal(text(second), "milk");
    assert.ok(sentence(second.verdict).startsWith(`soft: sequencer ${standby.name} alone, `));
    for (const promised of [first, second]) {
      assert.ok((await fetchFinal(promised, options)).verdict.verified);
    }
  });
});

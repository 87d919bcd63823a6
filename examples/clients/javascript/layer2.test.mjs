// QUORATE=target/debug/quorate node --test examples/clients/javascript/layer2.test.mjs
//
// Tests the client against `quorate dev --layer2`, on the 400 ports from $QUORATE_PORT or 7600. The
// tests share one cluster and run in order, so the kill comes last.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { fetchFinal, fetchForced, fetchVerified, send } from "./fetch.mjs";
import { sentence } from "./receipt.mjs";
import { sentence as proofSentence } from "./verify.mjs";

const { QUORATE, QUORATE_PORT = "7600" } = process.env;
const RECEIPT = "/.well-known/quorate/receipt/";
const mocks = [];
let dev, folder, ready, leader, standby, url, options;

async function start() {
  folder = mkdtempSync(join(tmpdir(), "quorate-layer2-"));
  const flags = ["--layer2", "--no-restart", "--port", QUORATE_PORT, "--dir", join(folder, "c")];
  dev = spawn(QUORATE, ["--output", "json", "dev", ...flags], {
    env: { ...process.env, XDG_CONFIG_HOME: folder }, stdio: ["ignore", "pipe", "inherit"],
  });
  const lines = createInterface({ input: dev.stdout });
  ready = JSON.parse((await lines[Symbol.asyncIterator]().next()).value);
  options = { policy: readFileSync(ready.policy), maxTime: 120 };
  [leader, standby] = await waitForPair();
  url = `${leader.gateway}/kv/a`;
  await fetchVerified(url, { ...options, method: "PUT", body: "tea" });
}

async function stop() {
  for (const server of mocks) server.close().closeAllConnections();
  if (dev.kill()) await once(dev, "exit");
  rmSync(folder, { recursive: true });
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

/** Starts a mock that forwards each GET to a sequencer, and changes the response. */
async function mock({ gateway }, change) {
  const server = createServer(async (request, out) => {
    const fetched = await fetch(`${gateway}${request.url}`, { headers: request.headers });
    const headers = Object.fromEntries(fetched.headers);
    const response = { status: fetched.status, headers, body: await fetched.text() };
    change(request, response);
    delete headers["content-length"];
    out.writeHead(response.status, headers).end(response.body);
  });
  mocks.push(server);
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}/kv/a`;
}

/** Starts a mock of the leader that answers every request for a final receipt in this way. */
const mockReceipts = (page) => mock(leader, (request, response) => {
  if (request.url.startsWith(RECEIPT)) Object.assign(response, page);
});

const text = ({ response }) => Buffer.from(response.body).toString();

function testHonestServers() {
  test("a promise comes first, and its proof later", async () => {
    const promised = await send(`${standby.gateway}/kv/a`, { ...options, also: [leader.gateway] });
    const { verified, synced, finalBy, time, place } = promised.verdict;
    assert.deepEqual([verified, synced, finalBy > time], [false, true, true]);
    assert.throws(() => proofSentence(promised.verdict), /not a quorum's proof/);
    const { verdict } = await fetchFinal(promised, options);
    assert.deepEqual([verdict.verified, verdict.place], [true, place]);
    assert.equal((await send(`${leader.gateway}/kv/none`, options)).response.status, 404);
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
    const client = fileURLToPath(new URL("client.mjs", import.meta.url));
    const command = [client, "--policy", ready.policy, "--also", url, `${standby.gateway}/kv/a`];
    const cases = [[[], /^soft: sequencer s/], [["--wait", "final"], /^verified: /]];
    for (const [flags, line] of cases) {
      const run = await promisify(execFile)(process.execPath, [...command, ...flags]);
      assert.equal(run.stdout, "tea");
      assert.match(run.stderr, line);
    }
  });
}

function testByzantineServers() {
  test("a forged response is rejected, and the next server gets the same key", async () => {
    const keys = [];
    const note = (request) => keys.push(request.headers["idempotency-key"]);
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
    await assert.rejects(fetchFinal(promised, options), { code: "receipt-other" });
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

describe("layer 2", { skip: !QUORATE && "$QUORATE does not name the binary" }, () => {
  before(start);
  after(stop);
  testHonestServers();
  testByzantineServers();

  test("when the leader is killed, its promise holds and the standby answers", async () => {
    const both = { ...options, also: [standby.gateway] };
    let first;
    while (first?.verdict.standby === undefined) {
      await waitForPair();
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

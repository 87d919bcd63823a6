// Tests signing and failover against a cluster of `kv`. The tests share it and run in order, so the
// kill comes last.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createFetch, sentence } from "quorate-client";
import { NEEDS_BINARY, SLOW, readmeBlocks, relay, runBlock, startCluster } from "./servers.mjs";

let cluster, gateways;

const fetchWith = (options) =>
  createFetch({ policy: cluster.policy, gateways, ...SLOW, ...options });
const codes = ({ failures }) => failures.map(({ error }) => error.code);
const put = (body, headers) => ({ method: "PUT", body, headers });
const altering = () => relay(gateways[0], { before: (it) => (it.path = `${it.path}-other`) });

function testProofs() {
  test("the README's programs print what it says", async () => {
    const blocks = readmeBlocks("js").filter((code) => !code.includes("wait:"));
    assert.equal(blocks.length, 3);
    for (const code of blocks) await runBlock(code, cluster);
  });

  test("a read is not ordered, unless it is signed or has the caller's key", async () => {
    const fetch = fetchWith({ read: "current" });
    const { index } = (await fetch("/kv/read", put("tea"))).verdict;
    for (const [init, kind] of [[{}, "current"], [{ read: `after=${index}` }, "after"]]) {
      let response;
      for (let tries = 0; tries < 100 && !response?.headers.has("quorate-read-proof"); tries += 1) {
        await sleep(tries && 200); // A loaded cluster may order any read.
        response = await fetch("/kv/read", init);
      }
      assert.deepEqual([await response.text(), response.verdict.read], ["tea", kind]);
    }
    const headers = { "idempotency-key": randomUUID(), "quorate-read": "current" };
    assert.ok((await fetch("/kv/read", { headers })).headers.has("quorate-proof"));
    const signing = fetchWith({ read: "current", key: cluster.key });
    assert.ok((await signing("/kv/read")).headers.has("quorate-proof"));
  });

  test("a linked proof and a compact certificate verify", async () => {
    for (const prefer of ["proof=link", "proof=certificate", "return=minimal"]) {
      const { verdict, headers } = await fetchWith()("/kv/a", { headers: { prefer } });
      assert.match(sentence(verdict), /^verified: [34] of 4 replicas/);
      const proof = atob(headers.get("quorate-proof").slice(1, -1));
      assert.equal(proof.includes("quorate-certificate/1"), prefer === "proof=certificate");
    }
  });

  test("a response without its proof is refused", async () => {
    const hiding = await relay(gateways[0], { after: (response, { path }) => {
      if (path.includes("/proof/")) response.status = 404;
    } });
    const fetch = fetchWith({ gateways: [hiding] });
    for (const [prefer, code] of [["link", "proof-unavailable"], ["none", "field-missing"]]) {
      await assert.rejects(fetch("/kv/a", { headers: { prefer: `proof=${prefer}` } }), { code });
    }
  });

  test("a replayed response is refused", async () => {
    let first;
    const after = (response) => void Object.assign(response, (first ??= { ...response }));
    const fetch = fetchWith({ gateways: [await relay(gateways[0], { after })] });
    await fetch("/kv/a");
    await assert.rejects(fetch("/kv/a"), { code: "not-in-log" });
  });

  test("an error's key gets the first response, in both of its forms", async () => {
    const lossy = await relay(gateways[0], { after: () => "drop" });
    const path = `/kv/${randomUUID()}`;
    const error = await fetchWith({ gateways: [lossy] })(path, put("a")).catch((error) => error);
    assert.equal(error.code, "connection-broken");
    for (const key of [error.idempotencyKey, error.idempotencyKey.slice(1, -1)]) {
      const retry = put("a", { "idempotency-key": key });
      assert.equal((await fetchWith()(path, retry)).status, 201);
      await assert.rejects(fetchWith({ maxAge: -600 })(path, retry), { code: "too-old" });
    }
  });

  test("the result can replace the global fetch", async (t) => {
    t.mock.method(globalThis, "fetch", fetchWith());
    assert.ok((await globalThis.fetch("/kv/a")).verdict.verified);
  });
}

function testSigning() {
  test("an altered request without a signature is executed, and the client notices", async () => {
    const path = `/kv/${randomUUID()}`;
    const fetch = fetchWith({ gateways: [await altering()] });
    await assert.rejects(fetch(path, put("a")), { code: "not-in-log" });
    assert.equal(await (await fetchWith()(`${path}-other`)).text(), "a");
  });

  test("a gateway cannot alter a signed request", async () => {
    const pair = await crypto.subtle.generateKey("Ed25519", false, ["sign", "verify"]);
    const { privateKey } = await crypto.subtle.generateKey("Ed25519", true, ["sign", "verify"]);
    const edited = Buffer.from(`\ufeff${cluster.key}\n`.replaceAll("\n", "\r\n"), "utf16le");
    const list = [await altering(), gateways[1]];
    for (const key of [cluster.key, `${cluster.key}`, edited, pair, privateKey]) {
      const path = `/kv/${randomUUID()}`;
      const response = await fetchWith({ key, gateways: list })(path, put("a"));
      assert.deepEqual([response.status, codes(response)], [201, ["client-signature-wrong"]]);
      assert.equal((await fetchWith()(`${path}-other`)).status, 404);
    }
  });

  test("a key file is the same signer here and in quorate curl", async () => {
    const fetch = fetchWith({ key: cluster.key });
    assert.equal((await fetch("/kv/signed", put("a", { "idempotency-key": '"1"' }))).status, 201);
    // Each signer has its own keys, so only the same signer can collide with that request.
    const words = ["curl", "--sign", "me.key", "-H", 'Idempotency-Key: "1"', `${gateways[0]}/kv/b`];
    const { stdout, stderr } = await cluster.quorate(...words).catch((error) => error);
    assert.match(stdout + stderr, /idempotency-key-reused/);
  });

  test("a client with a wrong clock signs again, with the quorum's time", async (t) => {
    const now = Date.now();
    t.mock.method(Date, "now", () => now - 3_600_000);
    const statuses = [];
    const noting = await relay(gateways[0], { after: ({ status }) => void statuses.push(status) });
    const fetch = fetchWith({ key: cluster.key, gateways: [noting] });
    assert.equal((await fetch("/kv/late", put("a"))).status, 201);
    assert.deepEqual([statuses[0], statuses.at(-1)], [401, 201]);
  });
}

function testFailover() {
  test("a Byzantine replica's response is refused, and another gateway answers", async () => {
    assert.match(cluster.operations[2], /^http:\/\/127\.0\.0\.1:\d+/);
    const url = ["--url", cluster.operations[2]];
    await cluster.quorate("fault", "set", "r2", "--corrupt-responses", ...url);
    const error = { name: "NotVerified", code: "not-in-log" };
    await assert.rejects(fetchWith({ gateways: undefined })(`${gateways[2]}/kv/a`), error);
    const fetch = fetchWith({ gateways: [gateways[2], gateways[1]] });
    const response = await fetch("/kv/once", put("a"));
    assert.deepEqual([response.status, response.gateway], [201, gateways[1]]);
    assert.equal(codes(response)[0], "not-in-log");
    assert.ok(!codes(await fetch("/kv/once")).includes("not-in-log"));
    await cluster.quorate("fault", "clear", "r2", ...url);
  });

  test("a killed gateway is skipped", async () => {
    const fetch = fetchWith({ gateways: [gateways[2], gateways[0]] });
    process.kill(cluster.replicas[2].pid, "SIGKILL");
    const response = await fetch("/kv/once");
    assert.deepEqual([await response.text(), response.gateway], ["a", gateways[0]]);
    assert.match(codes(response)[0], /^(connect|connection-broken)$/);
  });
}

describe("the kv service", NEEDS_BINARY, () => {
  before(async () => {
    cluster = await startCluster();
    ({ gateways } = cluster);
  });
  after(() => cluster?.stop());
  testProofs();
  testSigning();
  testFailover();
});

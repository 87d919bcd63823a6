// Tests `watch` against a cluster of `kv`. The tests share it and run in order, so the kill comes
// last.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createFetch } from "quorate-client";
import { NEEDS_BINARY, SLOW, startCluster } from "./servers.mjs";

let cluster;

const fetchAt = (gateways) => createFetch({ policy: cluster.policy, gateways, ...SLOW });
const put = (path, body) => fetchAt([cluster.gateways[1]])(path, { method: "PUT", body });
const textsOf = (watchers) =>
  Promise.all(watchers.map(async (states) => (await states.next()).value.text()));

async function logSize() {
  const head = await fetch(`${cluster.gateways[1]}/.well-known/quorate/log/checkpoint`);
  return Number((await head.text()).split("\n")[1]);
}

describe("watchers of the kv service", NEEDS_BINARY, () => {
  before(async () => {
    cluster = await startCluster();
  });
  after(() => cluster?.stop());

  test("idle watchers add no entry", async () => {
    await put("/kv/idle", "a");
    const watchers = [..."12345"].map(() =>
      fetchAt(cluster.gateways).watch("/kv/idle", { timeout: 1 }));
    assert.deepEqual(await textsOf(watchers), [..."aaaaa"]);
    const [changes, growth] = [textsOf(watchers), []];
    // A loaded cluster may order any read, so one quiet span is enough.
    while (!growth.includes(0) && growth.length < 10) {
      const size = await logSize();
      await sleep(2500);
      growth.push((await logSize()) - size);
    }
    await put("/kv/idle", "b");
    assert.deepEqual(await changes, [..."bbbbb"]);
    assert.ok(growth.includes(0), `the log grew by ${growth}`);
  });

  test("a watcher yields each state, although its gateway dies", async () => {
    const states = fetchAt([...cluster.gateways].reverse()).watch("/kv/tea", { timeout: 10 });
    assert.equal((await states.next()).value.status, 404);
    const kinds = [];
    for (const body of "abcd") {
      const next = states.next();
      await sleep(300);
      if (body === "b") process.kill(cluster.replicas[3].pid, "SIGKILL");
      await put("/kv/tea", body);
      const { value } = await next;
      assert.equal(await value.text(), body);
      kinds.push(value.verdict.read);
    }
    assert.ok(kinds.includes("after"), `no signal caused a read: ${kinds}`);
  });
});

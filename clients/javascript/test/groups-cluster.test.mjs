// Tests the client against two groups, whose tenant is a header.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { createFetch } from "quorate-client";
import { NEEDS_BINARY, SLOW, relay, startCluster } from "./servers.mjs";

const TENANTS = { g0: "coffee", g1: "tea" };
let cluster;

const fetchAt = (gateway, key) =>
  createFetch({ policy: cluster.policy, gateways: [gateway], key, ...SLOW });

describe("two groups", NEEDS_BINARY, () => {
  before(async () => {
    const program = fileURLToPath(new URL("program.mjs", import.meta.url));
    const run = `'${process.execPath}' '${program}'`;
    cluster = await startCluster("--groups", "2", "--by", "header:x-shop", "--run", run);
  });
  after(() => cluster?.stop());

  test("one gateway reaches each tenant's group, with and without a signature", async () => {
    for (const key of [undefined, cluster.key]) {
      const fetch = fetchAt(cluster.gateways[0], key);
      for (const [group, tenant] of Object.entries(TENANTS)) {
        for (const extra of [{}, { prefer: "return=minimal" }, { prefer: "proof=link" }]) {
          const headers = { "x-shop": tenant, ...extra };
          const response = await fetch("/a", { method: "PUT", headers, body: "cup" });
          assert.equal((await response.json()).text, "cup");
          assert.equal(response.verdict.origin.split("/").at(-1), group);
        }
      }
      await assert.rejects(fetch("/a"), { status: 400, code: "tenant-missing" });
    }
  });

  test("a retry at another group's gateway gets the first response", async () => {
    const headers = { "x-shop": TENANTS.g1, "idempotency-key": crypto.randomUUID() };
    for (const gateway of [cluster.gateways[0], cluster.gateways[4], cluster.gateways[1]]) {
      const response = await fetchAt(gateway)("/count", { method: "POST", headers });
      assert.equal(await response.text(), "1");
    }
  });

  test("a signed request does not run for another tenant", async () => {
    const changing = await relay(cluster.gateways[0], {
      before: ({ headers }) => Object.assign(headers, { "x-shop": TENANTS.g0 }),
    });
    const post = (gateway, tenant) =>
      fetchAt(gateway, cluster.key)("/count", { method: "POST", headers: { "x-shop": tenant } });
    await assert.rejects(post(changing, TENANTS.g1), { code: "client-signature-wrong" });
    assert.equal(await (await post(cluster.gateways[0], TENANTS.g0)).text(), "1");
  });
});

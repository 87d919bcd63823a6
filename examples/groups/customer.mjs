// Uses shop.mjs through one gateway, and verifies every response. check.sh runs it:
//
//   node customer.mjs POLICY GATEWAY open           logs in once, and opens a shop in each group
//   node customer.mjs POLICY GATEWAY read VERSION   expects both shops from this version

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createFetch, sentence } from "../../clients/javascript/src/index.mjs";

const [policyFile, gateway, command, version] = process.argv.slice(2);
const policy = readFileSync(policyFile);
const hasGroups = policy.includes("quorate-groups/1");
const fetch = createFetch({ policy, gateways: [gateway], maxTime: 120 });

// The first bit of a tenant's SHA-256 selects its group. The home group owns the empty tenant.
// Before its first split, a cluster is the group g.
const SHOPS = { g0: "/shops/coffee", g1: "/shops/tea" };
const HOME = "g1";

/** Sends a request, and checks the response's status and the group that proved it. */
async function expect(status, group, method, path, { cookie, body } = {}) {
  const headers = cookie ? { cookie } : {};
  const response = await fetch(path, { method, headers, body: JSON.stringify(body) });
  const owner = /\/(g[01]+)$/.exec(response.verdict.origin)?.[1] ?? "g";
  console.log(`${method} ${path}: ${response.status} from ${owner}, ${sentence(response.verdict)}`);
  assert.deepEqual([response.status, owner], [status, hasGroups ? group : "g"]);
  return response;
}

const cookieOf = (response) => response.headers.get("set-cookie").split(";")[0];

async function open() {
  const [ada, bob] = ["ada", "bob"].map((user) => ({ user, password: `${user}'s secret` }));
  await expect(201, HOME, "POST", "/signup", { body: ada });
  await expect(403, HOME, "POST", "/login", { body: { ...ada, password: bob.password } });
  const cookie = cookieOf(await expect(200, HOME, "POST", "/login", { body: ada }));
  const bobs = cookieOf(await expect(201, HOME, "POST", "/signup", { body: bob }));
  for (const [group, shop] of Object.entries(SHOPS)) {
    const body = { item: "cup" };
    await expect(201, group, "PUT", shop, { cookie });
    await expect(201, group, "POST", `${shop}/items`, { cookie, body });
    for (const wrong of [undefined, bobs, bobs.replace("bob", "ada")]) {
      await expect(403, group, "POST", `${shop}/items`, { cookie: wrong, body });
    }
  }
}

async function read() {
  const expected = { owner: "ada", items: ["cup"], version: Number(version) };
  for (const [group, shop] of Object.entries(SHOPS)) {
    assert.deepEqual(await (await expect(200, group, "GET", shop)).json(), expected);
  }
}

await { open, read }[command]();

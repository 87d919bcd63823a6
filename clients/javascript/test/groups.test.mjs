// Tests policy bundles, and that only a tenant's group can answer for it, without sockets.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { NotVerified, createFetch, parsePolicy, verify, verifyCheckpoint } from "quorate-client";
import { inCheckout } from "./checkout.mjs";
import { ORIGIN, digestOf, makeKey, makeQuorum, seal, signatures } from "./sealed.mjs";
import { PACKAGE } from "./servers.mjs";

const { steps } = await import(pathToFileURL(join(PACKAGE, "src/verify.mjs")));
const { tenants, policies, parsing, exchanges } =
  JSON.parse(readFileSync(inCheckout("crates/proof/testdata/groups/cases.json"), "utf8"));
const BY_HEADER = "# quorate-tenant/1 header x-shop\n# quorate-shared/1 /\n";
const IN_G0 = { "x-shop": "b" };

const errorOf = (promise) => promise.then(() => null, (error) =>
  (error instanceof NotVerified ? error.code : Promise.reject(error)));

const quorums = {};
const quorumOf = (group) => (quorums[group] ??= makeQuorum(`${ORIGIN}/${group}`));
const part = async (group, lines) => `# quorate-rules/2\n${lines}${(await quorumOf(group)).policy}`;

async function bundle(groups, lines = BY_HEADER) {
  const parts = groups.map(async (group) => `policy ${group}\n${await part(group, lines)}`);
  return `quorate-groups/1\n${(await Promise.all(parts)).join("")}`;
}

/** Returns a function that draws a number below its argument. */
function seeded(seed) {
  let count = 0;
  return (end) => createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32BE() % end;
}

test("tenants have the owners in the shared vectors", async () => {
  for (const { by, shared, path, headers, group } of tenants) {
    const lines = `# quorate-tenant/1 ${by.replace(":", " ")}\n` +
      shared.map((route) => `# quorate-shared/1 ${route}\n`).join("");
    const text = await (group ? part(group, lines) : bundle(["g0", "g1"], lines));
    const owner = await steps.findOwner(await parsePolicy(text), { path, fields: headers });
    assert.equal(owner?.group ?? null, group, `${path} ${headers}`);
  }
});

test("policies are parsed as in the shared vectors", async () => {
  for (const { name, policy, error } of parsing) {
    assert.equal(await errorOf(parsePolicy(policies[policy])), error, name);
  }
});

test("exchanges are judged as in the shared vectors", async () => {
  for (const { name, policy, request, response, error } of exchanges) {
    const files = { request: Buffer.from(request), response: Buffer.from(response) };
    assert.equal(await errorOf(verify({ policy: policies[policy], ...files })), error, name);
  }
});

test("an error in a part names its line in the bundle", async () => {
  const line = policies.ring.split("\n").length;
  await assert.rejects(parsePolicy(`${policies.ring}x\n`), new RegExp(`line ${line}: `));
});

test("a bundle has no keys, and a head's origin selects the part", async () => {
  const policy = await parsePolicy(await bundle(["g0", "g1"]));
  assert.deepEqual([policy.keys.size, policy.origin, policy.group], [0, ORIGIN, undefined]);
  const check = async (origin, signer) => {
    const { head } = await seal("", { origin });
    const checkpoint = `${head}\n${await signatures(await quorumOf(signer), head)}`;
    return (await verifyCheckpoint({ policy, checkpoint })).origin;
  };
  for (const { origin, group } of policy.parts) assert.equal(await check(origin, group), origin);
  assert.equal(await errorOf(check(`${ORIGIN}/g1`, "g0")), "log-signature-missing");
  assert.equal(await errorOf(check(ORIGIN, "g0")), "origin-differs");
});

test("a random bundle is valid exactly if its groups ascend and divide the tenants", async () => {
  const hashes = Array.from({ length: 32 }, (_, at) => `g${at.toString(2).padStart(5, "0")}`);
  const outcomes = new Set();
  for (let seed = 0; seed < 200; seed += 1) {
    const [below, drawn] = [seeded(seed), ["g"]];
    for (let splits = below(5); splits > 0; splits -= 1) {
      const at = below(drawn.length);
      drawn.splice(at, 1, `${drawn[at]}0`, `${drawn[at]}1`);
    }
    for (let edits = below(3); edits > 0; edits -= 1) {
      drawn.splice(below(drawn.length), below(3), hashes[below(32)].slice(0, 1 + below(4)));
    }
    const names = [...new Set(drawn)];
    const isDivided = hashes.every((it) => names.filter((one) => it.startsWith(one)).length === 1);
    const expected = isDivided && names.join() === names.toSorted().join() ? null : "policy-origin";
    assert.equal(await errorOf(parsePolicy(await bundle(names))), expected, `seed ${seed}`);
    outcomes.add(expected);
  }
  assert.equal(outcomes.size, 2);
});

test("a damaged bundle is refused, or consists of its parts", async () => {
  for (let seed = 0; seed < 500; seed += 1) {
    const [below, pieces] = [seeded(seed), policies.ring.split(seed % 2 ? /(?<=\n)/ : "")];
    const added = [pieces[below(pieces.length)], "#\n", ""][below(3)];
    const text = pieces.toSpliced(below(pieces.length), below(3), added).join("");
    if (await errorOf(parsePolicy(text))) continue;
    const parts = (await parsePolicy(text)).parts.map((it) => `policy ${it.group}\n${it.text}`);
    const joined = `quorate-groups/1\n${parts.join("")}`;
    assert.deepEqual([parts.length, joined], [3, text], `seed ${seed}`);
  }
});

/** The group that the host names answers every request. On the way, a router drops `Prefer`. */
async function answer(url, { method, headers }) {
  const { host, pathname: path } = new URL(url);
  const [quorum, body] = [await quorumOf(host), Buffer.of()];
  const request = { method, path, query: "?", fields: headers, body };
  const salt = Uint8Array.from({ length: 16 }, (_, at) => at);
  const bound = [...steps.boundHeaders(request, { fields: [] }), ["forward-nonce-1", "1"]]
    .map(async ([name, value]) => `${name}=${await steps.binding(salt, name, value)}`);
  const fields = [
    ["content-digest", await digestOf("")], ["quorate-covers", "bound-request-fields"],
    ["bound-request-fields", (await Promise.all(bound)).join(", ")], ["quorate-group", "g11"],
  ];
  const response = { status: 200, fields, body };
  const lines = await steps.exchangeLines({ authority: "shop.example" }, request, response);
  const params = `(${lines.map(([name]) => name).join(" ")});tag="quorate-exchange/1"`;
  const base = [...lines, ['"@signature-params"', params]].map((line) => line.join(": "));
  const sealed = await seal(base.join("\n"), quorum);
  const proof = sealed.fields(sealed.proof(await signatures(quorum, sealed.head)));
  return new Response(body, { headers: [...fields, ...proof] });
}

const policy = await bundle(["g0", "g1"]);

test("a call fails over until the owner has answered", async () => {
  const fetch = createFetch({ policy, fetch: answer, gateways: ["http://g1", "http://g0"] });
  const { verdict, failures, headers } = await fetch("/", { headers: IN_G0 });
  assert.deepEqual([verdict.origin, failures[0].error.code], [`${ORIGIN}/g0`, "origin-differs"]);
  assert.equal(headers.get("quorate-group"), null);
});

test("a call notices a dropped preference", async () => {
  const fetch = createFetch({ policy, fetch: answer });
  const headers = { prefer: "return=minimal" };
  assert.equal(await errorOf(fetch("http://g1/", { headers })), "field-unbound");
});

test("an incidental tenant header still selects the group", async () => {
  const fetch = createFetch({ policy, fetch: answer, incidental: ["x-*"] });
  assert.equal(await errorOf(fetch("http://g1/", { headers: IN_G0 })), "origin-differs");
});

test("a signature covers the tenant header, and follows the rules of a part", async () => {
  let signed;
  const fetch = createFetch({
    policy: await bundle(["g0", "g1"], `# quorate-requests/1\n${BY_HEADER}`),
    key: await crypto.subtle.generateKey("Ed25519", true, ["sign", "verify"]),
    incidental: ["x-shop"],
    async fetch(_, { headers }) {
      signed = new Headers(headers).get("signature-input");
      return Response.json({ code: "tenant-missing", proven: false }, { status: 400 });
    },
  });
  for (const headers of [{}, { ...IN_G0, "x-colour": "red" }]) {
    await assert.rejects(fetch("http://g0/orders", { headers }), { code: "tenant-missing" });
  }
  assert.match(signed, /"x-colour" "x-shop"\).*"quorate-complete"$/);
});

test("only few witnesses or several groups ask for an inline proof", async () => {
  const keys = await Promise.all([..."abcdefg"].map((name) => makeKey(name, 4)));
  const lines = keys.map(({ name, text }) => `witness ${name} ${text}\n`);
  const plain = (await makeQuorum()).policy;
  for (const [text, witnesses, expected] of [
    [plain, 10, "proof=inline"], [plain, 11, null], [await bundle(["g"]), 11, null],
    [policy, 11, "proof=inline"], [await part("g0", BY_HEADER), 11, "proof=inline"],
  ]) {
    let prefer;
    const fetch = createFetch({
      policy: text.replace("witness ", `${lines.slice(0, witnesses - 4).join("")}witness `),
      async fetch(_, { headers }) {
        prefer = new Headers(headers).get("prefer");
        return Response.json({ code: "bad", proven: false }, { status: 400 });
      },
    });
    await assert.rejects(fetch("http://g0/"), { code: "bad" });
    assert.equal(prefer, expected);
  }
});

test("only another group's linked proof is unavailable", async () => {
  for (const [origin, expected] of [
    [`${ORIGIN}/g0`, "not-in-log"], [`${ORIGIN}/g1`, "proof-unavailable"],
    ["shop.example/quorate/ffffffffffffffff/bft/g1", "not-in-log"],
  ]) {
    const quorum = await makeQuorum(origin);
    const { head, proof } = await seal("another exchange", quorum);
    const balance = async (url, init) => {
      if (url.endsWith("/proof/5")) return new Response(proof(await signatures(quorum, head)));
      const response = await answer(url, init);
      response.headers.delete("quorate-proof");
      response.headers.set("link", '</>; rel="describedby"');
      return response;
    };
    for (const text of [policy, await part("g0", BY_HEADER)]) {
      const fetch = createFetch({ policy: text, fetch: balance });
      assert.equal(await errorOf(fetch("http://g0/", { headers: IN_G0 })), expected);
    }
  }
});

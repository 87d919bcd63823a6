// Tests that no response is older than the caller's `after=N`, or than its own redirected write.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { createFetch, fetchVerified, parsePolicy, verify } from "quorate-client";
import { ORIGIN, digestOf, makeQuorum, seal, signatures } from "./sealed.mjs";
import { PACKAGE } from "./servers.mjs";

const { steps } = await import(pathToFileURL(join(PACKAGE, "src/verify.mjs")));
const quorum = await makeQuorum();
const [DIFFERS, OWN_KEY] = ["index-differs", { "idempotency-key": "mine" }];
const REPEATED = [["first-answer", "1"], ["quorate-covers", "first-answer"]];
const codeOf = (promise) => promise.then(() => null, (error) => error.code);
const redirect = (status, location, by) => ({ status, headers: [["location", location]], by });
const requestOf = (method, path, fields) =>
  ({ method, path, query: "?", fields, body: Buffer.of() });

/** Orders a request as entry 5. */
async function prove(request, { status = 200, headers = [], by = quorum } = {}) {
  const fields = [["content-digest", await digestOf("")], ...headers];
  const response = { status, fields, body: Buffer.of() };
  const lines = await steps.exchangeLines({ authority: "shop.example" }, request, response);
  const params = `(${lines.map(([name]) => name).join(" ")});tag="quorate-exchange/1"`;
  const base = [...lines, ['"@signature-params"', params]].map((line) => line.join(": "));
  const sealed = await seal(base.join("\n"), by);
  fields.push(...sealed.fields(sealed.proof(await signatures(by, sealed.head))));
  return response;
}

/** Plays a gateway without sockets. `pages` has the options of `prove` for each path. */
function site(more, pages = {}) {
  const requests = [];
  const fetch = async (url, { method, headers }) => {
    const { pathname } = new URL(url);
    requests.push(new Headers(headers));
    const { status, fields } = await prove(requestOf(method, pathname, headers), pages[pathname]);
    return new Response(null, { status, headers: fields });
  };
  const options = { policy: quorum.policy, fetch, ...more };
  const call = createFetch({ gateways: ["http://a"], ...options });
  return { call, options, sent: (name) => requests.map((it) => it.get(name)) };
}

test("neither option nor header weakens the other", async () => {
  for (const [read, value, asked, code] of [
    ["current", "after=5", "current", null], ["after=5", "after=1", "after=5", null],
    ["current", "after=6", "current", DIFFERS], ["after=6", "current", "current", DIFFERS],
    ["after=1", "after=6", "after=6", DIFFERS], [undefined, "after=6", "after=6", DIFFERS],
    ["current", "", undefined, "read-malformed"],
    ["current", "current, current", undefined, "read-malformed"],
  ]) {
    const [{ call, options, sent }, fields] = [site({ read }), [["QUORATE-read", value]]];
    assert.equal(await codeOf(call("/", { headers: fields })), code);
    assert.equal(await codeOf(fetchVerified("http://a", { ...options, fields })), code);
    assert.deepEqual(sent("quorate-read"), asked ? [asked, asked] : []);
  }
});

test("the floor holds for an ordered read, but not for a write", async () => {
  const key = await crypto.subtle.generateKey("Ed25519", true, ["sign", "verify"]);
  for (const [read, code] of [["after=5", null], ["after=6", DIFFERS]]) {
    const { call } = site({ read });
    assert.equal(await codeOf(call("/", { method: "HEAD", headers: OWN_KEY })), code);
    assert.equal(await codeOf(call("/", { method: "PUT" })), null);
    const headers = { "quorate-read": read };
    assert.equal(await codeOf(site({ key }).call("/", { headers })), code);
  }
});

test("a repeated response counts as its first entry", async () => {
  const { call } = site({ acceptFirstAnswer: true }, { "/": { headers: REPEATED } });
  for (const [read, code] of [["after=1", null], ["after=2", DIFFERS]]) {
    assert.equal(await codeOf(call("/", { read, headers: OWN_KEY })), code);
  }
});

test("the offline verifier compares a well-formed floor", async () => {
  for (const [method, values, headers, code] of [
    ["GET", ["after=5"], [], null], ["GET", ["after=6"], [], DIFFERS],
    ["HEAD", [" after=6"], [], DIFFERS], ["PUT", ["after=6"], [], null],
    ["GET", ["after=06"], [], null], ["GET", ["after=6", "after=6"], [], null],
    ["GET", ["after=2"], REPEATED, DIFFERS], ["GET", ["after=2"], [REPEATED[0]], null],
  ]) {
    const request = requestOf(method, "/", values.map((it) => ["Quorate-Read", it]));
    const response = await prove(request, { headers });
    assert.equal(await codeOf(verify({ policy: quorum.policy, request, response })), code);
  }
});

test("each redirected read gets a random key, and each write a derived one", async () => {
  for (const [method, status, keys] of [
    ["POST", 303, 5], ["GET", 307, 5], ["HEAD", 308, 5], ["POST", 307, 3],
  ]) {
    const { call, sent } = site({}, { "/": redirect(status, "/a"), "/a": redirect(307, "/b") });
    await call("/", { method, headers: OWN_KEY });
    await call("/", { method, headers: OWN_KEY });
    assert.equal(new Set(sent("idempotency-key")).size, keys);
  }
});

test("the read after a write is ordered, and keeps the floor", async () => {
  const { call, sent } = site({ read: "after=6" }, { "/": redirect(303, "/a") });
  const error = await call("/", { method: "POST" }).catch((it) => it);
  assert.deepEqual([error.code, error.idempotencyKey, error.mayHaveExecuted, sent("quorate-read")],
    [DIFFERS, sent("idempotency-key")[0], true, [null, null]]);
});

test("the floor holds only in the group of the first request", async () => {
  const [g0, g1] = await Promise.all(["g0", "g1"].map((it) => makeQuorum(`${ORIGIN}/${it}`)));
  const parts = [g0, g1].map(({ policy }, at) =>
    `policy g${at}\n# quorate-rules/2\n# quorate-tenant/1 path /{tenant}\n${policy}`);
  const policy = await parsePolicy(`quorate-groups/1\n${parts.join("")}`);
  const { call, sent } = site({ policy, read: "after=6", incidental: ["*"] }, {
    "/b": redirect(303, "/a", g0), "/a": redirect(302, "/a/1", g1),
    "/a/1": redirect(302, "/b/1", g1), "/b/1": { by: g0 },
  });
  assert.equal(await codeOf(call("/b", { method: "POST" })), DIFFERS);
  assert.deepEqual(sent("quorate-read"), [null, null, null, null]);
});

// Tests the drop-in `fetch` against a cluster that runs program.mjs, in Node and in Chromium.

import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";
import { gzipSync } from "node:zlib";
import { createFetch, verdictOf } from "quorate-client";
import { inCheckout } from "./checkout.mjs";
import { NEEDS_BINARY, SLOW, readmeBlocks, relay, serve, startCluster } from "./servers.mjs";

const { findBrowser, openPage } =
  await import(pathToFileURL(inCheckout("crates/gateway/ui/chromium.mjs")));
let cluster, fetch, gateway;

const fetchAt = (...gateways) => createFetch({ policy: cluster.policy, gateways, ...SLOW });
const codes = ({ failures }) => failures.map(({ error }) => error.code);
const seen = async (input, init) => (await fetch(input, init)).json();
const count = async (input, init) => Number(await (await fetch(input, init)).text());

function testRequests() {
  test("a string, a URL and a Request name the same resource", async () => {
    const url = `${gateway}/a?b`;
    const named = "https://dev.localhost/a?b";
    for (const input of ["/a?b", url, new URL(url), new Request(url), named]) {
      assert.equal((await seen(input)).url, "/a?b");
    }
    const request = new Request(url, { method: "put", body: "tea", headers: { "X-A": "1" } });
    const { method, text, headers } = await seen(request, { headers: [["x-b", "2"]] });
    assert.deepEqual([method, text, headers], ["PUT", "tea", { "x-b": "2" }]);
  });

  test("the proof covers a URL in the form in which it was sent", async () => {
    for (const [input, sent] of [
      ["/t\u00e9 e?q=\u20ac '#part", "/t%C3%A9%20e?q=%E2%82%AC%20%27"],
      ["/a/../b/./%2e%2E/c%2f?", "/c%2f"],
      [`${gateway}//a\\b|^[]?{}`, "//a/b|^[]?{}"],
    ]) {
      assert.equal((await seen(input)).url.replace("%7C", "|").replace("%5E", "^"), sent);
    }
  });

  test("every type of body arrives, with its Content-Type", async () => {
    const bytes = new TextEncoder().encode("<a=b>");
    for (const [body, type] of [
      ["a=b", "text/plain;charset=UTF-8"],
      [new URLSearchParams({ a: "b" }), "application/x-www-form-urlencoded;charset=UTF-8"],
      [new Blob(["a=b"], { type: "a/b" }), "a/b"],
      [bytes.subarray(1, 4)], [bytes.buffer.slice(1, 4)], [new DataView(bytes.buffer, 1, 3)],
      [new Blob(["a", "=b"]).stream()],
    ]) {
      const { text, headers } = await seen("/", { method: "POST", body, duplex: "half" });
      assert.deepEqual([text, headers["content-type"]], ["a=b", type]);
    }
  });

  test("a form keeps its boundary in a retry", async () => {
    const body = new FormData();
    body.append("file", new Blob(["tea"]), "a.txt");
    const lossy = await relay(gateway, { after: () => "drop" });
    const response = await fetchAt(lossy, gateway)("/", { method: "POST", body });
    assert.deepEqual(codes(response), ["connection-broken"]);
    const { text, headers } = await response.json();
    const form = await new Response(text, { headers }).formData();
    assert.equal(await form.get("file").text(), "tea");
  });

  test("a body of several MiB arrives whole", async () => {
    const body = Buffer.alloc(Number(process.env.QUORATE_BODY_MIB ?? 2) << 20, "tea");
    const { sha256 } = await seen("/", { method: "POST", body });
    assert.equal(sha256, createHash("sha256").update(body).digest("hex"));
  });

  test("repeated headers are joined, and the platform's own are replaced", async () => {
    const { headers } = await seen("/", { headers: [
      ["X-A", "1"], ["x-a", " 2 "], ["X-B", ""], ["Cookie", "a=1"], ["Cookie", "b=2"],
      ["Accept", "a/b"], ["Accept", "c/d"], ["Host", "a"], ["Content-Length", "9"],
      ["Connection", "x-a"], ["Sec-Fetch-Mode", "navigate"], ["Accept-Encoding", "br"],
      ["User-Agent", "mine"], ["Referer", "https://a.example/"], ["Origin", "https://a.example"],
    ] });
    assert.deepEqual([headers["x-a"], headers["x-b"]], ["1, 2", ""]);
    assert.match(headers.cookie, /^a=1[;,] b=2$/);
  });
}

function testRetries() {
  test("after a changed body, another gateway answers without a second execution", async () => {
    const changing = await relay(gateway, { after: (response) => {
      const digest = createHash("sha256").update((response.body = "0")).digest("base64");
      response.headers["content-digest"] = `sha-256=:${digest}:`;
    } });
    const start = await count("/count");
    const response = await fetchAt(changing, cluster.gateways[1])("/count", { method: "POST" });
    assert.deepEqual([codes(response), Number(await response.text())], [["not-in-log"], start + 1]);
    assert.equal(await count("/count"), start + 2);
  });

  test("a lost response is fetched again, and the request is executed once", async () => {
    let drops = 2;
    const lossy = await relay(gateway, { after: () => (drops-- > 0 ? "drop" : undefined) });
    const start = await count("/count");
    const response = await fetchAt(lossy)("/count", { method: "POST" });
    assert.deepEqual(codes(response), Array(2).fill("connection-broken"));
    assert.equal(Number(await response.text()), start + 1);
    assert.equal(await count("/count"), start + 2);
  });
}

function testBinding() {
  test("a gateway that adds, changes or drops a request header is caught", async () => {
    for (const before of [
      ({ headers }) => (headers["x-a"] = "2"),
      ({ headers }) => delete headers["x-a"],
      ({ headers }) => (headers.range = "bytes=0-1"),
    ]) {
      const changing = fetchAt(await relay(gateway, { before }));
      await assert.rejects(changing("/", { headers: { "x-a": "1" } }), { code: "field-unbound" });
    }
  });

  test("the verdict names an incidental header that a gateway added", async () => {
    const before = ({ headers }) => (headers["x-request-id"] = "1");
    const adding = await relay(gateway, { before });
    const { verdict } = await fetchAt(adding)("/", { headers: { "x-a": "1" } });
    const unchecked = verdict.unchecked.filter((name) => !["forwarded", "prefer"].includes(name));
    assert.deepEqual(unchecked, ["x-request-id"]);
  });

  test("a response header that no proof covers does not reach the caller", async () => {
    const added = { "x-admin": "1", "quorate-verdict": "x", "quorate-soft": "x", "refresh": "0" };
    const adding = await relay(gateway, { after: ({ headers }) => Object.assign(headers, added) });
    const { headers, statusText } = await fetchAt(adding)("/");
    for (const name of ["x-admin", "quorate-soft", "refresh", "date", "link", "server-timing"]) {
      assert.equal(headers.get(name), null, name);
    }
    const shown = [headers.get("x-total"), headers.get("quorate-verdict"), statusText];
    assert.deepEqual(shown, ["7", "verified", ""]);
  });

  test("a changed or added covered header is refused", async () => {
    for (const added of [{ "x-total": "8" }, { "x-total": ["7", "7"] }, { "set-cookie": "a=1" }]) {
      const after = ({ headers }) => Object.assign(headers, added);
      const changing = await relay(gateway, { after });
      await assert.rejects(fetchAt(changing)("/"), { name: "NotVerified", code: "not-in-log" });
    }
  });

  test("a body that a front end compressed is verified after decoding", async () => {
    const compressing = await relay(gateway, { after: (response) => {
      response.headers["content-encoding"] = "gzip";
      response.body = gzipSync(response.body);
    } });
    const response = await fetchAt(compressing)("/a");
    assert.equal(response.headers.get("content-encoding"), null);
    assert.equal((await response.json()).url, "/a");
  });
}

function testResponses() {
  test("the result is a real Response, and its clone has the verdict too", async () => {
    const response = await fetch("/cookies#part");
    const clone = response.clone();
    assert.ok(response instanceof Response && clone instanceof Response);
    assert.deepEqual([clone.url, clone.redirected], [`${gateway}/cookies`, false]);
    assert.equal(verdictOf(clone), await response.final());
    assert.deepEqual([await response.text(), await clone.text()], ["baked", "baked"]);
    assert.deepEqual(clone.headers.getSetCookie(), ["a=1", "b=2, c"]);
    assert.equal(clone.headers.get("x-list"), "1, 2");
    assert.throws(() => verdictOf(new Response()), TypeError);
  });

  test("HEAD, 204, 205 and 304 have no body, and an error status is a response", async () => {
    assert.equal((await fetch("/", { method: "HEAD" })).body, null);
    for (const code of [204, 205, 304, 401, 503]) {
      const response = await fetch(`/status?code=${code}`, { headers: { "if-none-match": '"1"' } });
      assert.deepEqual([response.status, response.body === null], [code, code < 400]);
    }
  });

  test("redirects within the service are verified and followed", async () => {
    for (const [code, method, text] of [[302, "GET", ""], [303, "GET", ""], [307, "POST", "tea"]]) {
      const response = await fetch(`/redirect?code=${code}&to=/a`, { method: "POST", body: "tea" });
      assert.deepEqual([response.url, response.redirected], [`${gateway}/a`, true]);
      const request = await response.json();
      assert.deepEqual([request.method, request.text], [method, text]);
    }
    const init = { method: "POST", headers: { "idempotency-key": randomUUID() } };
    const path = "/redirect?code=307&to=/count";
    assert.equal(await count(path, init), await count(path, init));
  });

  test("other redirects are returned or refused", async () => {
    const path = "/redirect?code=302&to=/a";
    assert.equal((await fetch(path, { redirect: "manual" })).headers.get("location"), "/a");
    await assert.rejects(fetch(path, { redirect: "error" }), TypeError);
    await assert.rejects(fetch("/loop"), { code: "answer-unexpected" });
    const elsewhere = await serve(() => assert.fail("the client left the service"));
    assert.equal((await fetch(`/redirect?code=302&to=${elsewhere}`)).status, 302);
  });

  test("the integrity option is checked", async () => {
    const integrity = `sha384-${createHash("sha384").update("baked").digest("base64")}`;
    assert.ok((await fetch("/cookies", { integrity })).ok);
    await assert.rejects(fetch("/", { integrity }), { code: "content-digest-wrong" });
  });
}

/** This function runs in the page. */
async function inPage(gateways, key, SLOW) {
  const { createFetch } = await import("quorate-client");
  const policy = await (await globalThis.fetch("cluster/policy.txt")).text();
  const fetch = createFetch({ policy, gateways, key, ...SLOW });
  const outcome = (promise) => promise.then(({ status }) => status, ({ code }) => code);
  const body = new FormData();
  body.append("a", "b");
  const headers = { "x-a": "1", "cookie": "a=1", "user-agent": "mine", "authorization": "a" };
  const response = await fetch("/t\u00e9", { method: "POST", body, headers });
  const changing = createFetch({ policy, gateways: gateways.slice(0, 1), ...SLOW });
  return {
    failures: response.failures.map(({ error }) => error.code),
    unchecked: response.verdict.unchecked,
    total: response.headers.get("x-total"),
    request: await response.json(),
    outcomes: [
      await outcome(changing("/", { headers })),
      await outcome(fetch("/", { method: "HEAD" })),
      await outcome(fetch("/status?code=304", { headers: { "if-none-match": '"1"' } })),
      await outcome(fetch("/redirect?code=302&to=/a")),
      await outcome(fetch("/cookies")),
      await outcome(fetch("/", { credentials: "include" })),
    ],
  };
}

function testBrowser() {
  const browser = findBrowser();
  const skip = browser === undefined && "Chromium is not installed";
  test("a page verifies, signs, fails over and names unchecked headers", { skip }, async (t) => {
    const [html] = readmeBlocks("html");
    const site = await serve(({ url }, out) => {
      if (url === "/") return out.writeHead(200, { "content-type": "text/html" }).end(html);
      if (!/\.(mjs|txt)$/.test(url)) return out.writeHead(404).end();
      const file = readFileSync(join(cluster.folder, url));
      return out.writeHead(200, { "content-type": "text/javascript" }).end(file);
    });
    const page = await openPage(browser, site);
    t.after(page.close);
    assert.match(await page.until("document.body.textContent.trim()"), /^verified: [34] of 4 /);
    const stripping = await relay(gateway, { before: ({ headers }) => delete headers["x-a"] });
    const refusing = await relay(gateway, { before: (request) => (request.path += "x") });
    const gateways = [[refusing, gateway], [stripping, gateway]];
    const call = (list) => `(${inPage})(...${JSON.stringify([list, `${cluster.key}`, SLOW])})`;
    const { failures, unchecked, total, request, outcomes } = await page.run(call(gateways[0]));
    assert.deepEqual([failures.length, total, request.url], [1, "7", "/t%C3%A9"]);
    assert.deepEqual(Object.keys(request.headers).sort(), ["content-type", "x-a"]);
    assert.ok(unchecked.includes("origin") && unchecked.includes("user-agent"), `${unchecked}`);
    assert.ok(!unchecked.includes("x-a"));
    assert.deepEqual(outcomes,
      ["not-in-log", 200, 304, "redirect-hidden", "not-in-log", "request-unwritable"]);
    // The signature keeps the altered request from running, so the next gateway can answer.
    const stripped = await page.run(call(gateways[1]));
    assert.deepEqual([stripped.failures.length, stripped.request.headers["x-a"]], [1, "1"]);
    assert.equal(stripped.outcomes[0], "field-unbound");
  });
}

describe("a program behind the quorum", NEEDS_BINARY, () => {
  before(async () => {
    const program = fileURLToPath(new URL("program.mjs", import.meta.url));
    cluster = await startCluster("--run", `'${process.execPath}' '${program}'`);
    [gateway] = cluster.gateways;
    fetch = fetchAt(...cluster.gateways);
  });
  after(() => cluster?.stop());
  testRequests();
  testRetries();
  testBinding();
  testResponses();
  testBrowser();
});

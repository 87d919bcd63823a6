// Tests the page in Chromium, against a mock of a sequencer's operations listener.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { findBrowser, openPage } from "./chromium.mjs";

const browser = findBrowser();
const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");
const example = (name) => read(`../../proof/testdata/layer2/${name}`);
const STATUS = {
  sequencer: "s1", origin: "dev.localhost/quorate/bae06ed51748e9c7/bft", role: "standby", epoch: 3,
  leader: 0, paired: true, soft: 9, final: 9, unposted_bytes: 0, oldest_pending_ms: 0,
  layer_version: 2,
};

/** Returns the media type and the body of a page. The listener has no log. */
function pageAt(path) {
  if (path === "/status") return ["application/json", JSON.stringify(STATUS)];
  if (path === "/.well-known/quorate/policy") return ["text/plain", example("policy.txt")];
  if (path === "/ui") return ["text/html", read("index.html")];
  const [, name, kind] = /^\/ui\/(\w+\.(mjs|css))$/.exec(path) ?? [];
  return name && [kind === "css" ? "text/css" : "text/javascript", read(name)];
}

const skip = browser === undefined && "Chromium is not installed";

test("the page shows a sequencer's status, and a promise as a promise", { skip }, async (t) => {
  const server = createServer((request, response) => {
    const [type, body] = pageAt(request.url) ?? [];
    response.writeHead(type ? 200 : 404, { "content-type": type ?? "text/plain" }).end(body);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const page = await openPage(browser, `http://127.0.0.1:${server.address().port}/ui`);
  t.after(page.close);
  await page.until('document.getElementById("title").textContent === "sequencer s1"');
  const shown = await page.run("document.body.innerText");
  assert.match(shown, /standby[^]*s0 leads/);
  assert.doesNotMatch(shown, /out of date|recent entries|log head/i);

  const response = example("response.http").replace(/quorate-final: .*\r\n/, "");
  const form = 'document.getElementById("checker")';
  for (const [name, value] of Object.entries({ request: example("request.http"), response })) {
    await page.run(`${form}.elements.namedItem("${name}").value = ${JSON.stringify(value)}`);
  }
  await page.run(`${form}.requestSubmit()`);
  assert.match(await page.until(`${form}.querySelector("output").innerText`), /^soft: sequencer /);
  assert.equal(await page.run(`${form}.querySelector("output").className`), "verdict warn");
});

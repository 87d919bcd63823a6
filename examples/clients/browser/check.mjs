// node check.mjs POLICY GATEWAY OPERATIONS [FOLDER]
//
// Tests this page and the operations page in a headless Chromium (the installed one, or
// $QUORATE_CHROMIUM). GATEWAY and OPERATIONS are r0's URLs in a development cluster of four
// replicas. Screenshots go into FOLDER. `--has-browser` only checks whether there is a Chromium.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { findBrowser, openPage } from "../../../crates/gateway/ui/chromium.mjs";
import { fetchVerified } from "../javascript/fetch.mjs";

const [policyFile, gateway, operations, folder] = process.argv.slice(2);
const browser = findBrowser();
if (policyFile === "--has-browser") process.exit(browser === undefined ? 1 : 0);
assert.ok(browser, "Chromium is not installed; install it, or set QUORATE_CHROMIUM");
const policy = readFileSync(policyFile, "utf8");

/** Converts the URL of r0's gateway or operations listener into that of another replica. */
const urlOfReplica = (url, replica) => {
  const { protocol, hostname, port } = new URL(url);
  return `${protocol}//${hostname}:${Number(port) + replica}`;
};

/** Serves the repository's files on loopback. */
async function serveFiles() {
  const root = fileURLToPath(new URL("../../../", import.meta.url));
  const types = { html: "text/html", css: "text/css", mjs: "text/javascript" };
  const server = createServer((request, response) => {
    const { pathname } = new URL(request.url, "http://localhost");
    const path = pathname.endsWith("/") ? `${pathname}index.html` : pathname;
    const type = types[path.split(".").at(-1)];
    if (type === undefined) return response.writeHead(404).end();
    return response.writeHead(200, { "content-type": type }).end(readFileSync(join(root, path)));
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  return server;
}

/** Fills in a form, submits it, and returns the first line of the verdict. */
async function submit(page, form, values) {
  const selector = `document.getElementById(${JSON.stringify(form)})`;
  await page.run(`${selector}.querySelector("output").replaceChildren()`);
  for (const [name, value] of Object.entries(values)) {
    const input = `${selector}.elements.namedItem(${JSON.stringify(name)})`;
    await page.run(`${input}.value = ${JSON.stringify(value)}`);
    await page.run(`${input}.dispatchEvent(new Event("input"))`);
  }
  await page.run(`${selector}.requestSubmit()`);
  return page.until(`${selector}.querySelector("output strong")?.textContent`);
}

/** Formats an HTTP message as a user would paste it into a text area. */
function asPasted(start, headers, body) {
  const text = new TextDecoder().decode(body);
  const lines = [...headers, ["Content-Length", body.length]].map((header) => header.join(": "));
  return `${[start, ...lines].join("\n")}\n\n${text}\n`;
}

async function screenshot(page, name) {
  if (folder) writeFileSync(join(folder, name), await page.screenshot());
}

async function checkExample(page) {
  const url = `${gateway}/kv/greeting`;
  const verdict = await submit(page, "fetcher", { policy, url });
  assert.match(verdict, /^verified: 3 of 4 replicas, entry [0-9]+ \(development keys\)$/);
  assert.equal(await page.run('document.getElementById("body").textContent'), "hello");
  console.log("the page fetches and verifies");
  await screenshot(page, "browser.png");

  const other = `${urlOfReplica(gateway, 2)}/kv/greeting`;
  assert.match(await submit(page, "fetcher", { url: other }), /^not verified: the entry is not in/);
  assert.equal(await page.run('document.getElementById("body").textContent'), "");
  console.log("the page hides the response of a Byzantine replica");
}

async function checkOperations(page, { request, response }) {
  const text = (id) => `document.getElementById(${JSON.stringify(id)}).textContent`;
  await page.until(`${text("signed")} === "signed by 3 of 4, checked here"`);
  assert.equal(await page.run(text("title")), "r0 of 4");
  assert.equal(await page.run(text("ready")), "ready");
  assert.match(await page.run(text("subtitle")), /^dev\.localhost\/quorate\/.* kv .* keys$/);
  assert.equal(await page.run('document.querySelectorAll("#replicas tr").length'), 4);
  await page.until('document.querySelectorAll("#entries tr").length >= 2');
  const cells = 'document.querySelectorAll("#entries td:nth-child(2)")';
  const shown = await page.run(`Array.from(${cells}, (cell) => cell.textContent)`);
  assert.ok(shown.every((kind) => /^(exchange|policy|mark|rejoin)$/.test(kind)), `${shown}`);
  assert.ok(shown.includes("exchange"));
  console.log("the operations page shows replicas, view, head and entries");

  await page.until(`${text("divergent")}.startsWith("r2 diverged: wrong-result")`);
  console.log("the operations page names the Byzantine replica");

  const { method, path, fields, body } = request;
  const exchange = {
    request: asPasted(`${method} ${path} HTTP/1.1`, [["Host", "a"], ...fields], body),
    response: asPasted(`HTTP/1.1 ${response.status} OK`, response.fields.filter(
      ([name]) => name !== "content-length"), response.body),
  };
  assert.match(await submit(page, "checker", exchange), /^verified: 3 of 4 replicas, entry/);
  await screenshot(page, "ui.png");
  await page.dark(true);
  await screenshot(page, "ui-dark.png");
  await page.dark(false);
  const changed = { ...exchange, response: exchange.response.replace("hello", "hallo") };
  assert.equal(await submit(page, "checker", changed),
    "not verified: the response's Content-Digest does not match its body");
  console.log("the operations page verifies a pasted exchange, and refuses a changed byte");
}

const put = { policy, method: "PUT", body: "hello" };
await fetchVerified(`${gateway}/kv/greeting`, put);
const fault = (method, body) => fetch(`${urlOfReplica(operations, 2)}/fault`, {
  method, body, headers: body ? { "content-type": "application/json" } : {},
});
const server = await serveFiles();
const opened = [];
const open = async (url) => {
  opened.push(await openPage(browser, url));
  return opened.at(-1);
};
try {
  await fault("POST", '{"fault":"corrupt-responses"}');
  const { port } = server.address();
  await checkExample(await open(`http://localhost:${port}/examples/clients/browser/`));
  const exchange = await fetchVerified(`${gateway}/kv/greeting`, { policy });
  await checkOperations(await open(`${operations}/ui`), exchange);
} finally {
  await Promise.all(opened.map((page) => page.close()));
  await fault("DELETE");
  server.closeAllConnections();
  server.close();
}

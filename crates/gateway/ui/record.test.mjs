// Tests the search and the proof files against a real cluster, and in Chromium if it is installed.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, get } from "node:http";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { findBrowser, openPage } from "./chromium.mjs";
import { verifyProofFile } from "./proof-file.mjs";

const { QUORATE, QUORATE_PORT = "23000", QUORATE_SCREENSHOTS } = process.env;
const binary = resolve(QUORATE ?? "");
const browser = findBrowser();
const inBrowser = { skip: browser === undefined && "Chromium is not installed" };
const gateway = `http://127.0.0.1:${QUORATE_PORT}`;
const MARKUP = "</script><img src=x onerror=window.injected=1>";
const BLOCK = /(?<=id="proof">)[^<]*/;

let folder, dev, operations, token;
const path = (name) => join(folder, name);
const options = () => ({ cwd: folder, env: { ...process.env, XDG_CONFIG_HOME: folder } });
const CONFIG = ["--config", "cluster/r0/quorate.toml"];

async function quorate(...words) {
  const { stdout } = await promisify(execFile)(binary, ["--output", "json", ...words], options());
  return JSON.parse(stdout.split("\n")[0]);
}

/** Writes to the key-value service, and returns the entry once the log has its certificate. */
async function put(key, ...flags) {
  await quorate("curl", "-X", "PUT", "--save", key.slice(0, 4), ...flags, `${gateway}/kv/${key}`);
  const response = readFileSync(path(`${key.slice(0, 4)}/response.http`), "latin1");
  const [, index] = /quorate-index: (\d+)/i.exec(response);
  await fetch(`${gateway}/.well-known/quorate/proof/${index}`);
  return index;
}

async function prove(index, ...flags) {
  rmSync(path("proof.html"), { force: true });
  await quorate("log", "prove", index, "--out", "proof.html", ...CONFIG, ...flags);
  return readFileSync(path("proof.html"), "utf8");
}

/** Returns the page with a change in its request or its response. */
function changed(page, part, pattern, replacement) {
  return page.replace(new RegExp(`(?<=\\n${part} )[A-Za-z0-9+/=]+(?=\\n)`), (encoded) => {
    assert.match(atob(encoded), pattern);
    return btoa(atob(encoded).replace(pattern, replacement));
  });
}

const other = (character) => (character === "1" ? "2" : "1");
const CHANGES = [
  ["not-in-log", "request", /ref=C1/, "ref=C2"],
  ["field-unbound", "request", /user: ana/, "user: bob"],
  ["signature-wrong", "request", /(?<=signature: quorate=:.{60})./, other],
  ["not-in-log", "response", /(?<=quorate-time: \d+)\d(?=\r)/, other],
  ["signature-wrong", "response", /(?<=quorate-proof: :)[^:]*/,
    (proof) => btoa(atob(proof).replace(/.(?=.{19}\n$)/, other))],
];

function ask(target, headers = {}) {
  const url = `${operations}${target}`;
  return new Promise((done) => get(url, { headers }, (response) => done(response.resume())));
}

async function keep(page, name) {
  if (QUORATE_SCREENSHOTS) writeFileSync(join(QUORATE_SCREENSHOTS, name), await page.screenshot());
}

describe("a cluster's record", { skip: !QUORATE && "$QUORATE does not name the binary" }, () => {
  let handover, login;

  before(async () => {
    folder = mkdtempSync(join(tmpdir(), "quorate-record-"));
    const words = ["--output", "json", "dev", "--port", QUORATE_PORT, "--dir", "cluster"];
    dev = spawn(binary, words, { ...options(), stdio: ["ignore", "pipe", "inherit"] });
    await once(createInterface({ input: dev.stdout }), "line");
    await quorate("keygen", "acme.key");
    const asAna = ["--sign", "acme.key", "-H", "Signed-User: ana"];
    handover = await put("handover?&lt;b&gt;", ...asAna, "-d", `ref=C1&note=${MARKUP}\u202e`);
    login = await put("login", "-H", "Signed-User: eve", "-d", "name=eve&password=hunter2");
    const url = new URL((await quorate("ui", ...CONFIG)).url);
    [operations, token] = [url.origin, url.hash.replace("#token=", "")];
  });

  after(async () => {
    if (dev.kill()) await once(dev, "exit");
    rmSync(folder, { recursive: true });
  });

  test("both verifiers name the person, and refuse each change", async () => {
    const page = await prove(handover);
    const verify = async (text) => {
      writeFileSync(path("changed.html"), text);
      const words = ["verify", "--policy", "cluster/policy.txt", "changed.html"];
      const inRust = await quorate(...words).catch(({ stdout }) => JSON.parse(stdout));
      const inScript = await verifyProofFile(BLOCK.exec(text)[0]).catch((error) => error);
      return [inRust, inScript].map(({ person, code }) => code ?? person ?? "nobody");
    };
    assert.deepEqual(await verify(page), ["ana", "ana"]);
    for (const [code, ...change] of CHANGES) {
      assert.deepEqual(await verify(changed(page, ...change)), [code, code]);
    }
    const unsigned = changed(page, "request", /signature: .*\r\n/, "");
    assert.deepEqual(await verify(unsigned), ["nobody", "nobody"]);
    const anonymous = await prove(login, "--reveal");
    const claimed = changed(anonymous, "request", /\r\n/, "$&signed-user: eve$&");
    assert.deepEqual(await verify(claimed), ["nobody", "nobody"]);
  });

  test("a proof verifies itself from the disk, and shows only text", inBrowser, async (t) => {
    writeFileSync(path("binary"), Uint8Array.of(0xff, 0, 0xfe));
    const scan = await put("scan", "--data-binary", "@binary");
    const pages = [await prove(scan), await prove(handover)];
    const page = await openPage(browser, `file://${path("proof.html")}`, { height: 900 });
    t.after(page.close);
    const show = async (text) => {
      writeFileSync(path("shown.html"), text);
      await page.visit(`file://${path("shown.html")}`);
      await page.until('!document.getElementById("verdict").textContent.startsWith("Nothing")');
      return await page.run("document.body.innerText");
    };
    assert.match(await show(pages[0]), /Verified: [^]*not text. Save the body \(3 bytes\)/);
    const shown = await show(pages[1].replaceAll("\n", "\r\n"));
    assert.match(shown, /Verified: 3 of 4 [^]*Person\s+ana\s[^]*PUT \/kv\/handover\?&lt;b&gt;/);
    assert.ok(shown.includes(`note=${MARKUP}\\u{202e}`), shown);
    assert.equal(await page.run("document.querySelectorAll('img, b').length"), 0);
    const call = `fetch("${gateway}", { mode: "no-cors" }).catch(() => "refused")`;
    assert.equal(await page.run(call), "refused");
    await keep(page, "proof.png");
    for (const [code, ...change] of CHANGES) {
      const refused = await show(changed(pages[1], ...change));
      assert.match(refused, new RegExp(`Not verified: .*${code}`));
      assert.doesNotMatch(refused, /handover|\bana\b|\bbob\b/);
    }
  });

  test("the operator searches, reads and downloads", inBrowser, async (t) => {
    for (let count = 0; count < 110; count += 1) {
      await fetch(`${gateway}/kv/filler`, { method: "PUT", body: String(count) });
    }
    const page = await openPage(browser, `${operations}/ui#token=${token}`);
    t.after(page.close);
    await page.saveTo(folder);
    await page.until('location.hash === ""');
    const textOf = (id) => `document.getElementById("${id}").innerText`;
    const click = (text) => page.run(`[...document.querySelectorAll("button")]
      .find((it) => it.textContent === "${text}").click()`);
    const search = async (conditions) => {
      await page.run(`{ const form = document.getElementById("search"); form.reset();
        for (const [name, value] of ${JSON.stringify(Object.entries(conditions))}) {
          Object.assign(form.elements[name], { value, checked: true });
        } }`);
      await click("Search");
      return await page.until(`${textOf("searched")} || ${textOf("search-problem")}`);
    };

    assert.match(await search({ method: "put" }), /^100 found/);
    await click("Search older entries");
    await page.until(`/^11[23] found among entries 0 to/.test(${textOf("searched")})`);
    assert.match(await search({ since: "yesterday" }), /^since: expected a time/);

    assert.match(await search({ path: "/kv/login" }), /^1 found/);
    await click("Show");
    assert.match(await page.until(textOf("chosen")), /name=eve&password=\*\*\*/);
    await click("Proof");
    assert.match(await page.until(textOf("search-problem")), /discloses: password/);
    await search({ path: "/kv/login", reveal: "on" });
    await click("Show");
    assert.match(await page.until(textOf("chosen")), /password=hunter2/);

    assert.match(await search({ user: "ana", grep: "c1", "ignore-case": "on" }), /^1 found/);
    assert.match(await page.run(textOf("rows")), /\.ana\s+PUT \/kv\/handover\?&lt;b&gt;/);
    await click("Show");
    assert.ok((await page.until(textOf("chosen"))).includes(MARKUP));
    assert.equal(await page.run("document.querySelectorAll('main img, main b').length"), 0);
    await keep(page, "search.png");
    await click("Proof");
    const file = `proof-${handover}.html`;
    for (let waited = 0; waited < 600 && !existsSync(path(file)); waited += 1) await sleep(100);
    assert.equal((await quorate("verify", "--policy", "cluster/policy.txt", file)).person, "ana");
  });

  test("a page of another origin gets nothing, even with the token", inBrowser, async (t) => {
    const server = createServer((_request, response) => response.end("another page"));
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    const page = await openPage(browser, `http://127.0.0.1:${server.address().port}/`);
    t.after(page.close);
    const read = `fetch("${operations}/log", { headers: { authorization: "Bearer ${token}" } })`;
    assert.equal(await page.run(`${read}.then((it) => it.status, () => "refused")`), "refused");
  });

  test("only the newest token opens the log, from this origin and for an hour", async () => {
    const authorization = `Bearer ${token}`;
    const targets = ["/log", `/log/${handover}`, `/log/${handover}/proof`];
    const statuses = (headers) =>
      Promise.all(targets.map(async (target) => (await ask(target, headers)).statusCode));
    assert.deepEqual(await statuses({ authorization }), [200, 200, 200]);
    const { headers } = await ask(targets[2], { authorization });
    assert.equal(headers["cache-control"], "no-store");
    assert.equal(headers["content-disposition"], "attachment");
    for (const wrong of [
      {}, { authorization: "Bearer 0" }, { authorization, origin: "http://localhost:1" },
      { authorization, host: "rebound.example" }, { cookie: `token=${token}` },
    ]) {
      assert.deepEqual(await statuses(wrong), [403, 403, 403], JSON.stringify(wrong));
    }
    await quorate("backup", ...CONFIG, "backup");
    assert.ok(existsSync(path("backup/log")) && !existsSync(path("backup/ui-token")));
    const file = path("cluster/r0/data/ui-token");
    writeFileSync(file, readFileSync(file, "utf8").replace(/ \d+/, ` ${Date.now() - 1}`));
    assert.deepEqual(await statuses({ authorization }), [403, 403, 403]);
  });
});

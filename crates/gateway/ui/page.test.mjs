// Tests the page in Chromium, against a mock of an operations listener.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { endEpoch, firstMembers } from "../../../clients/javascript/test/members.mjs";
import { rulesWith } from "../../../clients/javascript/test/sequencers.mjs";
import { findBrowser, openPage } from "./chromium.mjs";

const browser = findBrowser();
const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");
const example = (name) => read(`../../proof/testdata/layer2/${name}`);
const STATUS = {
  sequencer: "s1", origin: "dev.localhost/quorate/bae06ed51748e9c7/bft", role: "standby", epoch: 3,
  leader: 0, paired: true, soft: 9, final: 9, unposted_bytes: 0, oldest_pending_ms: 0,
  layer_version: 2,
};

/** Returns the media type and the body of a page. `published` has more well-known pages. */
function pageAt(path, status, published) {
  const text = published[path.replace("/.well-known/quorate/", "")];
  if (text !== undefined) return ["text/plain", text];
  if (path === "/status") return ["application/json", JSON.stringify(status)];
  if (path === "/.well-known/quorate/policy") return ["text/plain", example("policy.txt")];
  if (path === "/.well-known/quorate/proposals") return ["application/json", '{"proposals":[]}'];
  if (path === "/ui") return ["text/html", read("index.html")];
  const [, name, kind] = /^\/ui\/(\w+\.(mjs|css))$/.exec(path) ?? [];
  return name && [kind === "css" ? "text/css" : "text/javascript", read(name)];
}

const skip = browser === undefined && "Chromium is not installed";

async function openWith(t, status, published = {}) {
  const server = createServer((request, response) => {
    const [type, body] = pageAt(request.url, status, published) ?? [];
    response.writeHead(type ? 200 : 404, { "content-type": type ?? "text/plain" }).end(body);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const page = await openPage(browser, `http://127.0.0.1:${server.address().port}/ui`);
  t.after(page.close);
  return page;
}

test("the page shows sites, and their names as text", { skip }, async (t) => {
  const sites = [
    { name: "<b>a</b>", replicas: [0, 1, 2, 3] },
    { name: "b", replicas: [4, 5, 6, 7], representatives: [1, 5], entries: 7 },
    { name: "c", replicas: [8, 9, 10, 11], silent_ms: 12_500 },
  ];
  const page = await openWith(t, {
    replica: 0, replicas: 12, origin: STATUS.origin, primary: 4, divergent: [], sites,
    peers: [{ id: 4, connected: true }],
  });
  await page.until('document.getElementById("title").textContent === "r0 of 12"');
  const shown = await page.run("document.body.innerText");
  assert.match(shown, /<b>a<\/b>\s+up\s+this site\s+b\s+up\s+leads\s+r1 here, r5 there\s+7/);
  assert.match(shown, /c\s+silent for 12 s[^]*r0\s+<b>a<\/b>[^]*r4\s+b\s+up\s+primary/);
});

test("the page shows a proposal as text, and then follows the chain", { skip }, async (t) => {
  const status = {
    replica: 0, replicas: 4, origin: STATUS.origin, epoch: 0, primary: 0, divergent: [], peers: [],
  };
  const proposals = [{
    proposal: "12-34", changes: ["add r2 <b>e</b>\nready: r1"], accepted: [0], needed: 3, ready: [],
    waiting: [{ replica: 1, reason: null }, { replica: 3, reason: "<i>no link</i>" }],
  }];
  const published = { proposals: JSON.stringify({ proposals }) };
  const page = await openWith(t, status, published);
  const policy = 'document.getElementById("checker").elements.namedItem("policy").value';
  await page.until(policy);
  const shown = await page.run("document.body.innerText");
  assert.match(shown, /epoch 0[^]*12-34\nadd r2 <b>e<\/b> ready: r1\naccepted: +r0 \(3 are/);
  assert.match(shown, /r1: too few have accepted\nnot ready: r3: <i>no link<\/i>/);

  delete published.proposals;
  const recorded = (name) => read(`../../proof/testdata/epochs/recorded/${name}`);
  published.policies = recorded("chain.txt");
  status.epoch = 1;
  await page.until(`${policy}.startsWith("quorate-policies/1")`);
  assert.match(await page.run("document.body.innerText"), /epoch 1/);
  assert.doesNotMatch(await page.run("document.body.innerText"), /open proposals/i);

  const form = 'document.getElementById("checker")';
  for (const [name, value] of Object.entries({
    policy: atob(/\npolicy (.*)/.exec(published.policies)[1]),
    request: recorded("write-2/request.http"), response: recorded("write-2/response.http"),
  })) {
    await page.run(`${form}.elements.namedItem("${name}").value = ${JSON.stringify(value)}`);
  }
  await page.run(`${form}.requestSubmit()`);
  assert.match(await page.until(`${form}.querySelector("output").innerText`), /^verified/);
});

test("the page shows names, warnings and versions as text, and in full", { skip }, async (t) => {
  const name = "<img src=x onerror=window.injected=1>";
  const status = {
    replica: 0, name, replicas: 4, origin: STATUS.origin, primary: 0, divergent: [],
    peers: [{ id: 1, name, connected: true }, { id: 2, connected: true }],
    deployment: { accepted: [{ replica: 1, version: "ab".repeat(32) }], needed: 3 },
  };
  const proposals = [{
    proposal: "12-34", changes: Array(20).fill("a change"), warnings: [name], accepted: [0],
    needed: 3, ready: [], waiting: [{ replica: 2, name, reason: "no link" }],
  }];
  const page = await openWith(t, status, { proposals: JSON.stringify({ proposals }) });
  await page.until('document.body.innerText.includes("12-34")');
  const shown = await page.run("document.body.innerText");
  for (const text of [
    `warning: ${name}`, `not ready: r2 (${name}): no link`, `r0 (${name})\tthis replica`,
    `r1 (${name})\tup`, "r2\tup", "abab\naccepted:  r1 (3 are needed)", "quorate deploy FILE",
  ]) {
    assert.ok(shown.includes(text), text);
  }
  assert.equal(await page.run('document.querySelectorAll("main img").length'), 0);
  const block = 'document.querySelector("#proposals pre")';
  assert.equal(await page.run(`${block}.scrollHeight - ${block}.clientHeight`), 0);

  status.deployment.accepted = [];
  await page.until('!document.body.innerText.includes("quorate deploy")');
});

test("the page names the missing voters, and a running rehearsal", { skip }, async (t) => {
  const version = "ab".repeat(32);
  const page = await openWith(t, {
    replica: 0, replicas: 3, origin: STATUS.origin, primary: 0, divergent: [],
    peers: [{ id: 1, connected: true }, { id: 2, name: "c.example/r2", connected: true }],
    deployment: { accepted: [{ replica: 0, version }], needed: 3 },
    commands: { [version]: "migrate <b>" }, checkpoint_votes: { accepted: [1, 2], needed: 3 },
    rehearsal: { of: "a dump", seconds: 130 },
  });
  const shown = await page.until('/dump/.test(document.body.innerText) && document.body.innerText');
  assert.match(shown, /command: +migrate <b>\naccepted: +r0 .*\nmissing: +r1, r2 \(c.example/);
  assert.match(shown, /checkpoint\s+accepted: +r1, r2 .*\nmissing: +r0\n[^]*a dump .* for 2 min/i);
});

test("the page shows a sequencer's status, and a promise as a promise", { skip }, async (t) => {
  const page = await openWith(t, STATUS);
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

test("the page lists the groups, and verifies another group's response", { skip }, async (t) => {
  const { policies, exchanges } = JSON.parse(read("../../proof/testdata/groups/cases.json"));
  const [own, other] = ["g10", "g11"].map((group) =>
    exchanges.find(({ name }) => name === `${group} of uneven groups`));
  const headOf = ({ response }) => Buffer.from(/quorate-proof: :(.*):/.exec(response)[1], "base64")
    .toString().replace(/^.*?\n\n/s, "");
  const status = {
    replica: 0, replicas: 1, origin: headOf(own).split("\n")[0], primary: 0, divergent: [],
    peers: [], group: "g10",
    groups: ["g0", "g10", "g11"].map((name) => ({ name, gateways: [`<b>${name}</b>`] })),
  };
  const chain = `quorate-policies/1\npolicy ${btoa(policies[own.policy])}\n`;
  const published = { "policies?group=g10": chain, "log/checkpoint": headOf(own) };
  const page = await openWith(t, status, published);
  const signed = 'document.getElementById("signed").textContent';
  assert.equal(await page.until(signed), "signed by 1 of 1, checked here");
  const shown = await page.run("document.body.innerText");
  assert.match(shown, /r0 of 1 in g10[^]*g0\s+1\/2\s+<b>g0<\/b>\s+g10 \(this group\)\s+1\/4/);

  const form = 'document.getElementById("checker")';
  for (const name of ["request", "response"]) {
    await page.run(`${form}.elements.namedItem("${name}").value = ${JSON.stringify(other[name])}`);
  }
  await page.run(`${form}.requestSubmit()`);
  const verdict = await page.until(`${form}.querySelector("output").innerText`);
  assert.match(verdict, /^verified[^]*group\s+g11/);

  published["log/checkpoint"] = headOf(other);
  status.last_head = { size: 1 };
  await page.until(`${signed}.includes("origin-differs")`);
});

test("a sequencer's page follows the chain, and names the new leader", { skip }, async (t) => {
  const first = await firstMembers(rulesWith(2));
  const { chain } = await endEpoch(first, { rules: rulesWith(3, 1) });
  const status = { ...STATUS, members_epoch: 0 };
  const page = await openWith(t, status, { policy: first.policy, policies: chain });
  await page.until('document.body.innerText.includes("s0 leads")');
  Object.assign(status, { members_epoch: 1, leader: 2 });
  await page.until('document.body.innerText.includes("s2 leads")');
  assert.equal(await page.run('document.getElementById("checker").elements.policy.value'), chain);
});

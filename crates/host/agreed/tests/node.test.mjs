/** Instances of an unmodified Node program give equal responses. */
import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import crypto, { createHash } from "node:crypto";
import { cpSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";

const START_MS = 1_700_000_000_000;
const here = fileURLToPath(new URL(".", import.meta.url));
const folder = mkdtempSync(join(tmpdir(), "agreed-"));
const processes = [];
after(() => {
  for (const process of processes) process.kill();
  rmSync(folder, { recursive: true });
});
writeFileSync(join(folder, "secret"), "5".repeat(64));

/** Returns the environment that `quorate_host::agreed` sets, with a fixed secret. */
const environment = (start = "the first") => ({
  ...process.env,
  NODE_OPTIONS: `--require "${join(here, "..", "node", "agreed.cjs")}"`,
  QUORATE_SECRET_FILE: join(folder, "secret"),
  QUORATE_START_SEED: start,
  QUORATE_START_TIME: String(START_MS),
  TZ: "UTC",
});

async function freePort() {
  const probe = createServer();
  await new Promise((done) => probe.listen(0, "127.0.0.1", done));
  const { port } = probe.address();
  await new Promise((done) => probe.close(done));
  return port;
}

/** Starts an instance, and returns its port once it responds. */
async function instance(start) {
  const port = await freePort();
  const options = { env: environment(start), stdio: "inherit" };
  processes.push(spawn(process.execPath, [join(here, "program.mjs"), String(port)], options));
  for (let left = 1000; ; left--) {
    try {
      await send(port, "/ready");
      return port;
    } catch (error) {
      if (left === 0) throw error;
      await new Promise((done) => setTimeout(done, 20));
    }
  }
}

/** Sends one request. With a number, it has the headers that a replica adds. */
function send(port, path, number, body = "") {
  const headers = number === undefined ? {} : {
    "Quorate-Index": number,
    "Quorate-Time": START_MS + 3_600_000 + Math.trunc(number / 2),
    "Quorate-Seed": createHash("sha256").update(String(number)).digest("hex"),
  };
  return new Promise((done, fail) => {
    const options = { port, path, headers, method: body ? "POST" : "GET", host: "127.0.0.1" };
    const sent = request(options, async (response) => {
      const chunks = [];
      for await (const chunk of response) chunks.push(chunk);
      done(Buffer.concat(chunks).toString());
    });
    sent.on("error", fail).end(body);
  });
}

/** Runs a script, and returns its output. */
function run(code, extraEnv = {}) {
  const options = { env: { ...environment(), ...extraEnv }, encoding: "utf8" };
  const { stdout, stderr } = spawnSync(process.execPath, ["-e", code], options);
  return (stdout || stderr).trim();
}

test("instances draw the same values, even for concurrent requests", async () => {
  const ports = await Promise.all([instance(), instance(), instance()]);
  const numbers = [...Array(40).keys()];
  for (const path of ["/values", "/promises", "/callbacks", "/body", "/start"]) {
    const body = path === "/body" ? "x".repeat(300_000) : "";
    const all = (port) => Promise.all(numbers.map((number) => send(port, path, number, body)));
    const [first, ...others] = await Promise.all(ports.map(all));
    for (const other of others) assert.deepEqual(other, first);
    assert.equal(new Set(first).size, path === "/start" ? 1 : numbers.length);
  }
});

test("only a request with the headers sees the agreed time", async () => {
  const port = await instance();
  const seen = JSON.parse(await send(port, "/values", 4));
  assert.equal(seen.time, START_MS + 3_600_002);
  assert.equal(seen.now, "2023-11-14T23:13:20.002Z");
  const without = [JSON.parse(await send(port, "/")), JSON.parse(await send(port, "/"))];
  assert.ok(without[0].time > START_MS + 86_400_000);
  assert.notDeepEqual(without[0].ids, without[1].ids);
});

test("another start draws other values", async () => {
  const ports = [await instance("the first"), await instance("the second")];
  const [one, other] = await Promise.all(ports.map((port) => send(port, "/start", 1)));
  assert.notEqual(JSON.parse(one)[0], JSON.parse(other)[0]);
});

test("Date remains the same class", () => {
  const code = `
    class Own extends Date {}
    const date = new Date();
    const checks = [date instanceof Date, date.constructor === Date, new Own() instanceof Own,
      structuredClone(date).getTime() === date.getTime(), Date.UTC(2000) === +new Date("2000"),
      require("node:util").types.isDate(date), new Date(2000, 0).getFullYear() === 2000];
    console.log(checks.every(Boolean), new Own().toISOString());`;
  assert.equal(run(code), "true 2023-11-14T22:13:20.000Z");
});

test("a program can still mock the clock", () => {
  assert.equal(run("Date.now = () => 5; console.log(Date.now())"), "5");
});

test("a loop that waits for a time ends", () => {
  const code = `(async () => {
    const began = performance.now(), end = Date.now() + 200;
    while (Date.now() < end) await new Promise((done) => setTimeout(done, 50));
    console.log(performance.now() - began < 5000);
  })()`;
  assert.equal(run(code), "true");
});

test("bad arguments are still refused", () => {
  const code = `for (const [name, ...bad] of [["randomBytes", -1], ["randomInt", 5, 1]])
    try { require("node:crypto")[name](...bad) } catch (error) { console.log(error.code) }`;
  assert.equal(run(code), "ERR_OUT_OF_RANGE\nERR_OUT_OF_RANGE");
});

test("a program without its secret does not start", () => {
  const output = run("console.log('started')", { QUORATE_SECRET_FILE: "/there/is/none" });
  assert.match(output, /^quorate: .* holds no secret of the instances/);
});

const TRACED = { QUORATE_TRACED: "1" };

test("contexts share the clock and the stream, but only in traced programs", () => {
  const values = "[Math.random(), Date.now(), +new Date(), Date()].join()";
  const code = `const code = "${values}";
    console.log(vm.runInNewContext(code), new vm.Script(code).runInNewContext(),
      vm.runInContext(code, vm.createContext({ Date, Math })),
      vm.runInContext(code, vm.createContext(vm.constants?.DONT_CONTEXTIFY)),
      vm.runInNewContext(code, {}, { contextCodeGeneration: { strings: false } }),
      vm.compileFunction("return " + code, [], { parsingContext: vm.createContext() })());`;
  const expected = run(`console.log(${Array(6).fill(values)})`);
  assert.equal(run(code, TRACED), expected);
  assert.notEqual(run(code), expected);
});

test("a context keeps its own classes, and the program's globals", () => {
  const code = `const globals = {};
    const own = "[Date, Date.now, Math.random].every((f) => f.constructor === Function)";
    console.log(vm.runInNewContext(own + " && new Date().constructor === Date", globals),
      Reflect.ownKeys(globals).length,
      vm.runInNewContext("Date + Math.random()", { Date: 1, Math: { random: () => 2 } }),
      vm.runInNewContext("new Date(4).getTime()", Object.freeze({ Proxy: undefined })));`;
  assert.equal(run(code, TRACED), "true 0 3 4");
});

test("version 7 UUIDs agree in traced programs", { skip: !crypto.randomUUIDv7 }, () => {
  const code = "console.log(require('node:crypto').randomUUIDv7())";
  const id = run(code, TRACED);
  assert.match(id, /^018bcfe5-6800-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/);
  assert.equal(run(code, TRACED), id);
});

test("promises keep their streams without a WeakMap, even frozen ones", () => {
  const script = (prepare) => `
    let sets = 0;
    const { set } = WeakMap.prototype;
    WeakMap.prototype.set = function (...args) { sets++; return set.apply(this, args); };
    (async () => {
      for (let left = 1000; left > 0; left--) await null;
      const drawn = await ${prepare}(Promise.resolve().then(Math.random));
      console.log(JSON.stringify([sets, drawn]));
    })();`;
  const run = (prepare) =>
    JSON.parse(spawnSync(process.execPath, { input: script(prepare), env: environment() }).stdout);
  const [[sets, drawn], [, ofFrozen]] = [run(""), run("Object.freeze")];
  assert.ok(sets < 10, `${sets} entries`);
  assert.equal(ofFrozen, drawn);
});

/** Runs a script with the modules of edition 5. `wait()` takes `waitMs` without any timer. */
function runInEdition5(code, waitMs) {
  const modules = join(folder, "edition-5");
  cpSync(join(here, "..", "node"), modules, { recursive: true });
  cpSync(join(modules, "timers_private.cjs"), join(modules, "timers.cjs"));
  const marker = join(mkdtempSync(join(folder, "starts-")), "intact");
  writeFileSync(marker, "");
  const script = `const began = Date.now(), sleep = require("node:timers/promises").setTimeout;
    const { execFile } = require("node:child_process");
    const wait = () => new Promise((done) => execFile("sleep", ["${waitMs / 1000}"], done));
    (async () => { ${code} })().then((shown) => {
      console.log(shown ?? Date.now() - began);
      process.exit();
    });`;
  const NODE_OPTIONS = `--require "${join(modules, "agreed.cjs")}"`;
  return run(script, { NODE_OPTIONS, QUORATE_EDITION: "5", QUORATE_STARTS_MARKER: marker });
}

test("only a timer that is awaited moves the shared clock, from edition 5 on", () => {
  for (const [code, expected] of [
    ["setInterval(() => {}, 20); await wait();", "0"],
    ["setInterval(async () => {}, 20); await wait();", "0"],
    ["const next = async () => void setTimeout(next, 20); next(); await wait();", "0"],
    ["setTimeout(() => {}, 150); await wait();", "0"],
    ["setInterval(() => {}, 7); await Promise.all([sleep(30), sleep(50), wait()]);", "50"],
    ["setInterval(async () => { await sleep(1); }, 20); await wait();", "0"],
    ...[
      "sleep(30)",
      "new Promise((done) => setTimeout(async () => { await null; done(); }, 30))",
      "new Promise((done) => setTimeout(() => process.nextTick(done), 30))",
      "new Promise((done) => setTimeout(() => require('node:fs').stat('.', done), 30))",
      "new Promise((done) => setTimeout(() => done(Promise.resolve()), 30))",
    ].map((pause) => [`while (Date.now() < began + 100) await ${pause};`, "120"]),
    [
      `for await (const _ of require("node:timers/promises").setInterval(30)) if (Date.now() > began + 100) break;`,
      "120",
    ],
    [
      `await new Promise(function poll(done) {
        if (Date.now() < began + 100) setTimeout(poll, 40, done); else done();
      });`,
      "120",
    ],
    [
      `await new Promise((done) => {
        const timer = setInterval(() => Date.now() < began + 50 || done(clearInterval(timer)), 20);
      });`,
      "60",
    ],
    [
      `return new Promise((done) => {
        let first;
        setInterval(() => (first ??= wait().then(() => done(Date.now() - began))), 20);
      });`,
      "20",
    ],
  ]) {
    for (const waitMs of [0, 300]) assert.equal(runInEdition5(code, waitMs), expected, code);
  }
});

test("a timer draws from the stream of the code that has set it", () => {
  const draw = `Math.random() + require("node:crypto").randomUUID()`;
  const inTimers = `let all = ${draw};
    return new Promise((done) => setTimeout(() => {
      all += ${draw};
      setTimeout(() => done(all + ${draw}));
    }));`;
  assert.equal(runInEdition5(inTimers, 0), runInEdition5(`return [1, 2, 3].map(() => ${draw}).join("");`, 0));
});

// Starts development clusters and mock gateways. A cluster has the 400 ports from $QUORATE_PORT or
// 23000, and mocks have the next 200. So the test files must run one at a time.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from "node:fs";
import { createServer, request as httpRequest } from "node:http";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { buffer } from "node:stream/consumers";
import { promisify } from "node:util";

const { QUORATE, QUORATE_PORT = "23000" } = process.env;
const binary = QUORATE?.includes("/") ? resolve(QUORATE) : QUORATE;
const mocks = [];
let nextMock = 0;

export const PACKAGE =
  dirname(createRequire(import.meta.url).resolve("quorate-client/package.json"));
export const NEEDS_BINARY = { skip: !QUORATE && "$QUORATE does not name the binary" };

/** Limits that a heavily loaded machine does not reach. */
export const SLOW = { maxTime: 300, attemptTime: 120, hedgeAfter: 120 };

export const run = promisify(execFile);

/** Starts `quorate dev`, and returns its ready message with the policy's bytes and some tools. */
export async function startCluster(...flags) {
  const folder = mkdtempSync(join(tmpdir(), "quorate-javascript-"));
  const options = { cwd: folder, env: { ...process.env, XDG_CONFIG_HOME: folder } };
  const words = ["dev", "--no-restart", "--port", QUORATE_PORT, "--dir", "cluster", ...flags];
  const dev = spawn(binary, ["--output", "json", ...words], {
    ...options, stdio: ["ignore", "pipe", "inherit"],
  });
  process.once("exit", () => dev.kill());
  const line = await createInterface({ input: dev.stdout })[Symbol.asyncIterator]().next();
  if (line.done) rmSync(folder, { recursive: true });
  assert.ok(!line.done, "quorate dev did not start");
  const policyFile = join(folder, "cluster/policy.txt");
  const quorate = (...words) => run(binary, words, options);
  await quorate("keygen", "me.key");
  mkdirSync(join(folder, "node_modules"));
  symlinkSync(PACKAGE, join(folder, "node_modules/quorate-client"));
  return {
    ...JSON.parse(line.value), folder, quorate, policyFile,
    policy: readFileSync(policyFile),
    key: readFileSync(join(folder, "me.key")),
    async stop() {
      stopMocks();
      if (dev.kill()) await once(dev, "exit");
      rmSync(folder, { recursive: true });
    },
  };
}

/** Returns the URL of a port that nothing listens on. */
export const unusedUrl = () =>
  `http://127.0.0.1:${Number(QUORATE_PORT) + 400 + (nextMock++ % 200)}`;

/** Starts an HTTP server, and returns its URL. */
export async function serve(handler) {
  const [server, url] = [createServer(handler), unusedUrl()];
  mocks.push(server);
  await once(server.listen(new URL(url).port, "127.0.0.1"), "listening");
  return url;
}

export function stopMocks() {
  for (const server of mocks.splice(0)) server.close().closeAllConnections();
}

/**
 * Starts a gateway in front of a real one. `before` may change the request, and `after` the
 * response. If `after` returns "drop", the connection breaks instead.
 */
export function relay(gateway, { before, after }) {
  return serve(async (incoming, out) => {
    const { method, url: path, headers } = incoming;
    headers.host = new URL(gateway).host; // A gateway refuses any other host with 421.
    const request = { method, path, headers, body: await buffer(incoming) };
    before?.(request);
    try {
      const forwarded = httpRequest(gateway, { ...request, agent: false }).end(request.body);
      const [reply] = await once(forwarded, "response");
      const response = { status: reply.statusCode, headers: reply.headers };
      response.body = await buffer(reply);
      if ((await after?.(response, request)) === "drop") return out.destroy();
      if (method !== "HEAD") delete response.headers["content-length"];
      return out.writeHead(response.status, response.headers).end(response.body);
    } catch {
      return out.destroy();
    }
  });
}

/** Returns the README's code blocks in a language, with the ports of the test's cluster. */
export function readmeBlocks(language) {
  const text = readFileSync(join(PACKAGE, "README.md"), "utf8");
  const moved = text.replace(/:74(0\d)\b/g, (_, at) => `:${Number(QUORATE_PORT) + Number(at)}`);
  return [...moved.matchAll(/^```(\w+)\n(.*?)^```$/gms)]
    .filter(([, name]) => name === language).map(([, , code]) => code);
}

/** Runs a block of the README. The comment after each `console.log` is the start of its output. */
export async function runBlock(code, { folder }) {
  const words = ["--input-type=module", "--eval", code];
  const { stdout } = await run(process.execPath, words, { cwd: folder });
  const expected = [...code.matchAll(/console\.log.*; \/\/ (.*?)(\.\.)?$/gm)].map(([, it]) => it);
  const lines = stdout.trimEnd().split("\n");
  assert.deepEqual(lines.map((line, at) => line.slice(0, expected[at]?.length)), expected);
}

// Times the JavaScript client of a checkout, for bench/interfaces.py:
//
//   node timed.mjs CHECKOUT POLICY JOB
//
// JOB is JSON. It is a request, or has folders with saved exchanges. The output is the seconds per
// request or exchange.

import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";

const [checkout, policyPath, json] = process.argv.slice(2);
const { createFetch, parsePolicy, verify } =
  await import(`${checkout}/clients/javascript/src/index.mjs`);
const text = readFileSync(policyPath, "utf8");
const fetch = createFetch({ policy: text });

/** Runs all steps, and times those after the first `warmUp`.
 * @type {(steps: (() => Promise<unknown>)[], warmUp: number) => Promise<number>} */
async function secondsPerStep(steps, warmUp) {
  for (const step of steps.slice(0, warmUp)) await step();
  const began = performance.now();
  for (const step of steps.slice(warmUp)) await step();
  return (performance.now() - began) / 1000 / (steps.length - warmUp);
}

/** @param {{ gateway: string, path: string, upload: number, read: string | null, count: number }} job */
function timeRequests({ gateway, path, upload, read, count }) {
  const body = upload ? { method: "POST", body: randomBytes(upload) } : {};
  const init = { ...body, read: read ?? undefined };
  const step = async () => (await fetch(gateway + path, init)).arrayBuffer();
  return secondsPerStep(Array(count + 1).fill(step), 1);
}

/** @param {{ folders: string[], is_parsed: boolean }} job */
async function timeVerification(job) {
  const policy = job.is_parsed ? await parsePolicy(text) : text;
  const steps = job.folders.map((folder) => {
    const request = readFileSync(`${folder}/request.http`);
    const response = readFileSync(`${folder}/response.http`);
    return () => verify({ policy, request, response });
  });
  return secondsPerStep(steps, steps.length / 2);
}

const given = JSON.parse(json);
console.log(await (given.folders ? timeVerification(given) : timeRequests(given)));

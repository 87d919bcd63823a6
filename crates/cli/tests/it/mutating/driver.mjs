// Makes one call with the JavaScript client for each JSON line of input, and prints its result.
//
//   node driver.mjs POLICY_FILE GATEWAY_URL SIGNING_KEY_FILE

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { createFetch, loadPolicy } from "../../../../../clients/javascript/src/index.mjs";

const MAX_TIME_S = 10;

const [policyFile, gateway, keyFile] = process.argv.slice(2);
const [policy, key] = [await loadPolicy(readFileSync(policyFile)), readFileSync(keyFile)];

async function resultOf({ method, target, headers, body, signed, wait }) {
  const fetch = createFetch({
    policy, gateways: [gateway], key: signed ? key : undefined, wait: wait ?? "soft",
    maxTime: MAX_TIME_S,
  });
  // Unlike text, bytes add no `Content-Type`.
  const bytes = body === "" ? undefined : Buffer.from(body);
  try {
    const response = await fetch(target, { method, headers, body: bytes, redirect: "manual" });
    return { status: response.status, body: await response.text() };
  } catch (error) {
    // An error without a code is a bug in the client, and must not pass for a refusal.
    if (typeof error.code !== "string") throw error;
    return { error: error.code, key: error.idempotencyKey ?? null };
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await resultOf(JSON.parse(line))));
}

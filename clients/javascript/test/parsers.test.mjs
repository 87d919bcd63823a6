// Tests the parsers on files that an editor has saved, and on seeded random changes.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  NotVerified, loadPolicy, parsePolicy, parseRequest, parseResponse, verify,
} from "quorate-client";
import { mutate, seeded } from "./random.mjs";
import { example } from "./sealed.mjs";

const files = example();
const text = Buffer.from(files.policy).toString();
const CASES = 500;

/** Returns the result, or undefined after `NotVerified`. Any other error fails the test. */
async function resultOf(parse) {
  try {
    return await parse();
  } catch (error) {
    assert.ok(error instanceof NotVerified, error);
    assert.match(error.code, /^[a-z0-9-]+$/);
    return undefined;
  }
}

test("a policy is the same with a byte-order mark, CRLF, UTF-16 or another end", async () => {
  for (const edited of [text, text.replaceAll("\n", "\r\n"), text.trimEnd(), `${text}\n\n`]) {
    const marked = `\ufeff${edited}`;
    const wide = () => Buffer.from(marked, "utf16le");
    for (const file of [edited, marked, Buffer.from(marked), wide(), wide().swap16()]) {
      assert.equal((await loadPolicy(file)).text, text);
    }
  }
});

test("a file name, a missing policy and an unknown encoding are refused", async () => {
  await assert.rejects(loadPolicy("policy.txt"), { code: "policy-malformed", message: /name/ });
  await assert.rejects(loadPolicy(undefined), { code: "policy-malformed" });
  const latin = Buffer.from(`\u00e9${text}`, "latin1");
  await assert.rejects(loadPolicy(latin), { code: "file-encoding" });
});

for (const [part, parse] of Object.entries({
  policy: parsePolicy, request: parseRequest, response: (file) => parseResponse(file, "POST"),
})) {
  test(`a changed ${part} is parsed, or refused with a code`, async () => {
    const below = seeded(part);
    let refused = 0;
    for (let round = 0; round < CASES; round += 1) {
      if (await resultOf(() => parse(mutate(files[part], below))) === undefined) refused += 1;
    }
    assert.ok(refused > 0 && refused < CASES, `${refused} of ${CASES} were refused`);
  });
}

test("a changed response verifies only with the same status, body and entry", async () => {
  const [below, policy] = [seeded("verify"), await parsePolicy(files.policy)];
  const { method } = parseRequest(files.request);
  const proven = async (response) => {
    const { index, time, state, root } = await verify({ ...files, policy, response });
    const { status, body } = parseResponse(response, method);
    return { index, time, state, root, status, body };
  };
  const original = await proven(files.response);
  for (let round = 0; round < CASES; round += 1) {
    const result = await resultOf(() => proven(mutate(files.response, below)));
    assert.deepEqual(result ?? original, original, `round ${round}`);
  }
});

// Tests that an ended epoch proves nothing beyond its end.

import assert from "node:assert/strict";
import { test } from "node:test";
import { verify, verifyRead, verifyReceipt } from "quorate-client";
import { vector } from "./members.mjs";

function verifierOf(response) {
  if (/^quorate-(soft|final):/m.test(response)) return verifyReceipt;
  return /^quorate-read-proof:/m.test(response) ? verifyRead : verify;
}

test("every shared proof around the end of an epoch has its result", async () => {
  for (const it of JSON.parse(vector("ended-exchanges.json"))) {
    const [request, response] = [it.request, it.response].map((text) => Buffer.from(text));
    const result = await verifierOf(it.response)({ policy: vector(it.chain), request, response })
      .then(({ ended }) => ended, ({ code }) => code);
    assert.equal(result, it.error ?? it.ended, it.name);
  }
});

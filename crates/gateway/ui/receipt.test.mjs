// Tests how layer 2 receipts are checked: node --test crates/gateway/ui
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";
import { checkExchange } from "./checker.mjs";
import { sentence, verifyReceipt } from "./receipt.mjs";

const read = (name) =>
  new Uint8Array(readFileSync(new URL(`../../proof/testdata/layer2/${name}`, import.meta.url)));
const [policy, request, response] = ["policy.txt", "request.http", "response.http"].map(read);
const latin = (bytes) => Buffer.from(bytes).toString("latin1");
const bytes = (text) => new Uint8Array(Buffer.from(text, "latin1"));
const [final] = /quorate-final: [^\r]*\r\n/.exec(latin(response));
const soft = bytes(latin(response).replace(final, ""));

/** Returns the verdict as one line, or the error code. */
async function verdictOf(changes = {}) {
  try {
    return sentence(await verifyReceipt({ policy, request, response, ...changes }));
  } catch (error) {
    return error.code ?? assert.fail(error);
  }
}

test("a quorum signs a final receipt, and a sequencer signs a soft one", async () => {
  assert.match(await verdictOf(), /^verified: [34] of 4 replicas, entry \d+ \(development keys\)$/);
  assert.match(await verdictOf({ response: soft }), /^soft: sequencer s0, final by [\d:]{8} UTC, /);
});

test("a changed receipt does not verify", async () => {
  for (const [original, start] of [[response, "quorate-final: :"], [soft, "place="]]) {
    const first = latin(original).indexOf(start) + start.length;
    const end = latin(original).indexOf("\r\n", first);
    for (let at = first; at < end; at += 5) {
      const changed = original.slice();
      changed[at] ^= 1;
      assert.doesNotMatch(await verdictOf({ response: changed }), /^(verified|soft)/, `byte ${at}`);
    }
  }
});

/**
 * Returns two variants of the text per word: with its first character changed, and without it.
 * @param {string} text
 * @returns {string[]}
 */
function mutants(text) {
  return [...text.matchAll(/[\w+/]+/g)].flatMap(({ 0: word, index }) => {
    const changed = (word[0] === "1" ? "2" : "1") + word.slice(1);
    return [changed, ""].map((it) => text.slice(0, index) + it + text.slice(index + word.length));
  });
}

test("every part of both receipts is checked", async () => {
  const [members] = /place=[^\r]*/.exec(latin(soft));
  for (const changed of mutants(members)) {
    const verdict = await verdictOf({ response: bytes(latin(soft).replace(members, changed)) });
    assert.doesNotMatch(verdict, /^(verified|soft)/, changed);
  }
  const encoded = final.split(":")[2];
  const text = atob(encoded);
  // The head's signatures are the same as in any proof, and other tests cover them.
  const end = text.lastIndexOf("\n\n");
  for (const changed of mutants(text.slice(0, end))) {
    const file = latin(response).replace(encoded, btoa(changed + text.slice(end)));
    assert.doesNotMatch(await verdictOf({ response: bytes(file) }), /^(verified|soft)/, changed);
  }
});

test("a receipt is valid for only one exchange and one chain", async () => {
  const other = bytes(latin(request).replace("/kv/", "/kv/x"));
  assert.equal(await verdictOf({ request: other }), "receipt-other");
  const plain = bytes(latin(policy).replace(/# quorate-layer2\/.*\n/g, ""));
  assert.equal(await verdictOf({ policy: plain }), "receipt-no-layer");
});

test("the form shows a final receipt as a proof, and a soft one only as a promise", async () => {
  const check = async (changes) => {
    const shown = await checkExchange({ policy, request, response, ...changes });
    return [shown.good, shown.soft ?? false, shown.text.split(":")[0]];
  };
  assert.deepEqual(await check(), [true, false, "verified"]);
  assert.deepEqual(await check({ response: soft }), [false, true, "soft"]);
  const other = bytes(latin(request).replace("/kv/", "/kv/x"));
  for (const file of [response, soft]) {
    const shown = await check({ request: other, response: file });
    assert.deepEqual(shown, [false, false, "not verified"]);
  }
});

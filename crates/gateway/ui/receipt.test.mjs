// Receipts of layer 2, as the JavaScript client checks them: node --test crates/gateway/ui
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";
import { sentence, verifyReceipt } from "../../../examples/clients/javascript/receipt.mjs";

const read = (name) =>
  new Uint8Array(readFileSync(new URL(`../../proof/testdata/layer2/${name}`, import.meta.url)));
const [policy, request, response] = ["policy.txt", "request.http", "response.http"].map(read);
const latin = (bytes) => Buffer.from(bytes).toString("latin1");
const bytes = (text) => new Uint8Array(Buffer.from(text, "latin1"));
const [final] = /quorate-final: [^\r]*\r\n/.exec(latin(response));
const soft = bytes(latin(response).replace(final, ""));

/** The verdict as one line, or the code of what is wrong. */
async function judge(changes = {}) {
  try {
    return sentence(await verifyReceipt({ policy, request, response, ...changes }));
  } catch (error) {
    return error.code ?? assert.fail(error);
  }
}

test("a final receipt is a quorum's, and a soft one a sequencer's", async () => {
  assert.match(await judge(), /^verified: [34] of 4 replicas, entry \d+ \(development keys\)$/);
  assert.match(await judge({ response: soft }), /^soft: sequencer s0, final by [\d:]{8} UTC, /);
});

test("a changed receipt does not hold", async () => {
  for (const [whole, start] of [[response, "quorate-final: :"], [soft, "place="]]) {
    const first = latin(whole).indexOf(start) + start.length;
    const end = latin(whole).indexOf("\r\n", first);
    for (let at = first; at < end; at += 5) {
      const changed = whole.slice();
      changed[at] ^= 1;
      assert.doesNotMatch(await judge({ response: changed }), /^(verified|soft)/, `byte ${at}`);
    }
  }
});

/**
 * The text with each of its words changed in turn: in its first character, and left out.
 * @param {string} text
 * @returns {string[]}
 */
function mutants(text) {
  return [...text.matchAll(/[\w+/]+/g)].flatMap(({ 0: word, index }) => {
    const changed = (word[0] === "1" ? "2" : "1") + word.slice(1);
    return [changed, ""].map((it) => text.slice(0, index) + it + text.slice(index + word.length));
  });
}

test("every field of both receipts counts", async () => {
  const [members] = /place=[^\r]*/.exec(latin(soft));
  for (const changed of mutants(members)) {
    const said = await judge({ response: bytes(latin(soft).replace(members, changed)) });
    assert.doesNotMatch(said, /^(verified|soft)/, changed);
  }
  const encoded = final.split(":")[2];
  const text = atob(encoded);
  // The head's signatures are those of any proof, and have tests of their own.
  const end = text.lastIndexOf("\n\n");
  for (const changed of mutants(text.slice(0, end))) {
    const whole = latin(response).replace(encoded, btoa(changed + text.slice(end)));
    assert.doesNotMatch(await judge({ response: bytes(whole) }), /^(verified|soft)/, changed);
  }
});

test("a receipt is about one exchange and one chain", async () => {
  const other = bytes(latin(request).replace("/kv/", "/kv/x"));
  assert.equal(await judge({ request: other }), "receipt-other");
  const plain = bytes(latin(policy).replace(/# quorate-layer2\/.*\n/g, ""));
  assert.equal(await judge({ policy: plain }), "receipt-no-layer");
});

// Tests how layer 2 receipts are checked.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";
import { sentence, verifyReceipt } from "quorate-client";
import { inCheckout } from "./checkout.mjs";

const read = (name) =>
  new Uint8Array(readFileSync(inCheckout(`crates/proof/testdata/layer2/${name}`)));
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

/** Returns the verdict after a replacement in the final receipt's text. */
function verdictOfFinal(from, to) {
  const encoded = final.split(":")[2];
  const changed = atob(encoded).replace(from, to);
  assert.notEqual(changed, atob(encoded), `${from}`);
  return verdictOf({ response: bytes(latin(response).replace(encoded, btoa(changed))) });
}

test("a final receipt must be canonical, and its proof within the limits", async () => {
  for (const [from, to, code] of [
    ["\npath", "\npathX", "receipt-malformed"],
    ["\npath", `\npath${` ${"A".repeat(43)}=`.repeat(33)}`, "receipt-malformed"],
    [/\nplace \d+/, "\nplace 99999", "receipt-other"],
    [/@v1\nindex \d+/, "@v1\nindex 99999", "index-beyond-head"],
    [/@v1\nindex /, "@v1\nindex 0", "proof-malformed"],
    [/$/, `\xe2\x80\x94 a ${"A".repeat(65_536)}\n`, "proof-too-long"],
  ]) {
    assert.equal(await verdictOfFinal(from, to), code, `${from}`);
  }
});

test("a soft receipt must be canonical, and have two different sequencers", async () => {
  for (const [from, to, code] of [
    ["path=(", "path=( ", "receipt-malformed"],
    ["by=s0", "by=S0", "receipt-malformed"],
    ["by=s0", "by=s7", "receipt-stranger"],
    ["with=s1", "with=s0", "receipt-stranger"],
  ]) {
    assert.equal(await verdictOf({ response: bytes(latin(soft).replace(from, to)) }), code, to);
  }
});

test("both receipts bind the request's other headers", async () => {
  const other = bytes(latin(request).replace("\r\n", "\r\nx-role: admin\r\n"));
  for (const file of [response, soft]) {
    assert.equal(await verdictOf({ request: other, response: file }), "field-unbound");
  }
});

test("a policy has two to eight sequencers", async () => {
  const one = latin(policy).replace(/# quorate-layer2\/1 s1.*\n/, "");
  assert.equal(await verdictOf({ policy: one }), "policy-layer2");
  let many = latin(policy);
  for (let count = 3; count <= 9; count += 1) {
    const { publicKey } = await crypto.subtle.generateKey("Ed25519", true, ["sign", "verify"]);
    const key = Buffer.from(await crypto.subtle.exportKey("raw", publicKey)).toString("base64");
    many += `# quorate-layer2/1 s${count} ${key}\n`;
    assert.match(await verdictOf({ policy: many }), count < 9 ? /^verified/ : /^policy-layer2$/);
  }
});

test("a promise with a deadline beyond the range of numbers can be printed", async () => {
  const verdict = await verifyReceipt({ policy, request, response: soft });
  assert.match(sentence({ ...verdict, finalBy: 2n ** 62n }), /^soft: sequencer s0, final by /);
});

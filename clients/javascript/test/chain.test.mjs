// Tests saved policy chains, and the saved exchanges of their epochs.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readdirSync } from "node:fs";
import { test } from "node:test";
import { NotVerified, loadPolicy, parsePolicy, verify, verifyRead } from "quorate-client";
import { VECTORS, endEpoch, firstMembers, recorded, vector } from "./members.mjs";
import { mutate, seeded } from "./random.mjs";
import { savedExchange } from "./sealed.mjs";

const CHAIN = vector("chain.txt").toString();
const SHORT = `${CHAIN.split("\n", 6).join("\n")}\n`;
const INVALID = "policy-chain-invalid";

const epochOrCode = (text) => parsePolicy(text).then(({ epoch }) => epoch,
  (error) => (error instanceof NotVerified ? error.code : Promise.reject(error)));
const afterEnd = async (members, options) => epochOrCode((await endEpoch(members, options)).chain);

test("the shared chain selects a policy by the size of a head", async () => {
  const chain = await parsePolicy(CHAIN);
  assert.deepEqual([chain.epoch, chain.chainText, chain.text], [3, CHAIN, chain.at(3n).text]);
  assert.deepEqual([10n, 11n, 20n, 21n, 31n].map((it) => chain.covering(it).epoch),
    [0, 1, 1, 2, 3]);
});

test("the shared invalid chains are refused", async () => {
  const names = readdirSync(VECTORS).filter((it) => it.startsWith("invalid-"));
  assert.ok(names.length >= 12);
  for (const name of names) assert.match(await epochOrCode(vector(name)), /^policy-chain-/, name);
});

test("an editor may save a chain", async () => {
  const edited = `\ufeff${CHAIN.trimEnd().replaceAll("\n", "\r\n")}`;
  for (const file of [edited, Buffer.from(edited), Buffer.from(edited, "utf16le")]) {
    assert.equal((await loadPolicy(file)).chainText, CHAIN);
  }
});

test("a chain verifies the exchanges of each epoch", async () => {
  const policy = vector("recorded/chain.txt");
  const { first } = await parsePolicy(policy);
  for (const [kind, check] of [["write", verify], ["read", verifyRead]]) {
    for (const at of [0, 1, 2]) {
      const { epoch, ended = false } = await check({ policy, ...recorded(`${kind}-${at}`) });
      assert.deepEqual([epoch, ended], [at, at < 2]);
    }
    await assert.rejects(check({ policy: first, ...recorded(`${kind}-2`) }), NotVerified);
  }
});

test("a change of any byte is refused", async (t) => {
  // WebCrypto passes each hash to another thread, which would take most of the time.
  crypto.subtle.digest = (_, bytes) => createHash("sha256").update(bytes).digest();
  t.after(() => delete crypto.subtle.digest);
  for (const [at, byte] of [...SHORT].entries()) {
    const changed = SHORT.slice(0, at) + (byte === "A" ? "B" : "A") + SHORT.slice(at + 1);
    await assert.rejects(parsePolicy(changed), NotVerified, `byte ${at}`);
  }
});

test("random edits give the same chain or an error", async () => {
  const below = seeded("chain");
  for (let round = 0; round < 200; round += 1) {
    const [lines, at] = [SHORT.split("\n"), [1, 3, 3, 4, 5][below(5)]];
    const [word, value] = lines[at].split(" ");
    const changed = Buffer.from(mutate(Buffer.from(value, "base64"), below));
    lines[at] = `${word} ${changed.toString("base64")}`;
    for (const file of [mutate(Buffer.from(SHORT), below), lines.join("\n")]) {
      const isRefused = typeof (await epochOrCode(file)) === "string";
      assert.equal(isRefused, Buffer.from(file).toString() !== SHORT, `round ${round}`);
    }
  }
});

test("a chain is bounded and not nested", async () => {
  assert.equal(await epochOrCode(CHAIN + "a".repeat(16 << 20)), "policy-too-long");
  await assert.rejects(parsePolicy(`quorate-policies/1\npolicy ${btoa(CHAIN)}\n`), NotVerified);
});

test("signers and end heads must ascend", async () => {
  const first = await firstMembers();
  assert.equal(await afterEnd(first, { signers: [0, 1, 1] }), INVALID);
  assert.equal(await afterEnd(first, { signers: [0, 2, 1] }), INVALID);
  assert.equal(await afterEnd(await endEpoch(first), { index: 1 }), INVALID);
});

test("only a majority of sites ends an epoch", async () => {
  assert.equal(await epochOrCode(vector("sites.txt")), 1);
  assert.equal(await epochOrCode(vector("invalid-one-site.txt")), INVALID);
  const first = await firstMembers("# quorate-sites/1 3\ngroup a 2 r0 r1\ngroup b 1 r2\n" +
    "group c 1 r3\ngroup sites any a b c\nquorum sites\n");
  assert.equal(await afterEnd(first, { signers: [0, 1, 3] }), 1);
  assert.equal(await afterEnd(first, { signers: [0, 3] }), INVALID);
});

test("the next members certify a recovery", async () => {
  const [first, kind] = [await firstMembers(), "recover"];
  assert.equal(await afterEnd(await endEpoch(first, { kind })), 2);
  assert.equal(await afterEnd(first, { kind, signers: [0, 1] }), INVALID);
  const { chain } = await endEpoch(first, { kind, by: first });
  assert.equal(await epochOrCode(chain), INVALID);
  assert.equal(await epochOrCode(chain.replace("end recover", "end next")), INVALID);
});

test("a bundle is a chain without proofs", async () => {
  const { policies, exchanges } = JSON.parse(vector("../groups/cases.json"));
  const { policy } = exchanges.find(({ name }) => name === "g10 of uneven groups");
  const { epoch, parts } = await parsePolicy((await parsePolicy(policies[policy])).chainText);
  assert.deepEqual([epoch, parts.length], [undefined, 3]);
});

test("no policy counts for an epoch after its own", async () => {
  const first = await firstMembers();
  const { chain: policy } = await endEpoch(first, { index: 8 });
  const check = async (epoch) => verify({ policy, ...(await savedExchange({ ...first, epoch })) });
  assert.ok((await check(0)).ended);
  for (const epoch of [1, 2]) await assert.rejects(check(epoch), { code: "log-signature-missing" });
});

test("a write that a recovery has replaced does not verify", async () => {
  const first = await firstMembers();
  const check = async (kind, index) => verify(
    { policy: (await endEpoch(first, { kind, index })).chain, ...(await savedExchange(first)) });
  assert.ok((await check("next", 6)).ended && (await check("recover", 7)).ended);
  await assert.rejects(check("recover", 6), { code: "log-signature-missing" });
});

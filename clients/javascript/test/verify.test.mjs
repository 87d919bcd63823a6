// Tests the verifier on the worked example, and on exchanges that a generated quorum signs.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  NotVerified, parsePolicy, parseRequest, parseResponse, sentence, verify, verifyCheckpoint,
} from "quorate-client";
import {
  ORIGIN, digestOf, example, makeQuorum, named, seal, signatures,
} from "./sealed.mjs";

const text = (bytes) => Buffer.from(bytes).toString("latin1");
const bytes = (text) => new Uint8Array(Buffer.from(text, "latin1"));

/** Returns the verdict as one line, or the error code. */
async function verdictOf(exchange) {
  try {
    return sentence(await verify(exchange));
  } catch (error) {
    if (error instanceof NotVerified) return error.code;
    throw error;
  }
}

/** Returns the example with `from` replaced in one of its files, which must contain it. */
function replaced(part, from, to) {
  const whole = example();
  const before = text(whole[part]);
  assert.ok(before.includes(from), from);
  return { ...whole, [part]: bytes(before.replace(from, to)) };
}

// ---- The worked example

test("the worked example is verified", async () => {
  const verdict = await verify(example());
  assert.deepEqual(verdict, {
    verified: true, fresh: true, development: false, ended: false,
    signers: 3, replicas: 4, names: ["org-a.example/r0", "org-b.example/r1", "org-c.example/r2"],
    index: 5, epoch: 0, time: 1763658123456,
    state: "sha-256=:S6aXNcpTdl7WpwnttWxuoja3GTo7KaazkMNG8PQ0Dk4=:",
    size: 7, root: "AMJf6OBSvtI+qskgudhIUoXj3GoBv2vD8WmpQLJMabU=",
    origin: (await parsePolicy(example().policy)).origin,
  });
  assert.equal(sentence(verdict), "verified: 3 of 4 replicas, entry 5");
});

test("rules about answers in the policy are comments", async () => {
  const rules = bytes("# quorate-answers/1 not-covered json-spelling\n# quorate-answers/1 x\n");
  const whole = example();
  const policy = new Uint8Array([...rules, ...whole.policy]);
  assert.equal(await verdictOf({ ...whole, policy }), "verified: 3 of 4 replicas, entry 5");
});

test("parsed objects and a parsed policy give the same verdict as files", async () => {
  const { policy, request, response } = example();
  const parsedPolicy = await parsePolicy(text(policy));
  const parsed = parseRequest(request);
  assert.deepEqual([parsed.method, parsed.path, parsed.query], ["POST", "/orders", "?"]);
  const verdict = await verify({
    policy: parsedPolicy, request: parsed, response: parseResponse(response, parsed.method),
  });
  assert.deepEqual(verdict, await verify(example()));
});

// ---- Changing each single byte

/** The example's headers that no rule checks. The value of Host is not checked either. */
const UNCHECKED = /^(User-Agent|Link|Server-Timing)$/i;

/** Classifies each byte of a message by how it may change: "bound", "name", "free" or "blank". */
function byteKinds(file) {
  const whole = text(file);
  const kinds = Array(file.length).fill("bound");
  let at = 0;
  for (const [row, line] of whole.slice(0, whole.indexOf("\r\n\r\n")).split("\r\n").entries()) {
    if (row === 0) {
      const reason = line.startsWith("HTTP/1.1 201 ") ? 13 : line.length;
      kinds.fill("free", at + reason, at + line.length);
      kinds.fill("blank", at + reason - 1, at + reason);
    } else {
      const [name] = line.split(":");
      const isFree = UNCHECKED.test(name);
      kinds.fill(isFree ? "free" : "name", at, at + name.length);
      const value = at + name.length + 2;
      const ignored = isFree || name === "Host";
      kinds.fill(ignored ? "free" : "blank", value - 1, value);
      kinds.fill(ignored ? "free" : "bound", value, at + line.length);
    }
    at += line.length + 2;
  }
  return kinds;
}

const CHANGES = [
  ["the low bit", (byte) => [byte ^ 1]],
  ["case", (byte) => [byte ^ 0x20]],
  ["the high bit", (byte) => [byte ^ 0x80]],
  ["removed", () => []],
  ["doubled", (byte) => [byte, byte]],
  ["a space before", (byte) => [0x20, byte]],
  ["a NUL", () => [0]],
];

function* changes(file) {
  for (let at = 0; at < file.length; at += 1) {
    for (const [how, change] of CHANGES) {
      const changed = [...file.subarray(0, at), ...change(file[at]), ...file.subarray(at + 1)];
      yield [at, how, Uint8Array.from(changed)];
    }
  }
}

for (const part of ["request", "response"]) {
  test(`every changed byte of the ${part} is refused, unless nothing covers it`, async () => {
    const whole = example();
    const policy = await parsePolicy(whole.policy);
    const kinds = byteKinds(whole[part]);
    let refused = 0;
    for (const [at, how, file] of changes(whole[part])) {
      const verdict = await verdictOf({ ...whole, policy, [part]: file });
      if (!verdict.startsWith("verified")) {
        refused += 1;
        continue;
      }
      const kind = kinds[at];
      const letter = /[A-Za-z]/.test(String.fromCharCode(whole[part][at]));
      const blank = kind === "blank" || kinds[at - 1] === "blank";
      // A space may be inserted before a value, or before the CR that ends it.
      const before = how === "a space before" && (blank || whole[part][at] === 13);
      const harmless = kind === "free" || before || (kind === "name" && how === "case" && letter) ||
        (kind === "blank" && ["removed", "doubled"].includes(how));
      const colon = whole[part][at] === 0x3a && kinds[at + 1] === "free";
      assert.ok(harmless || colon, `byte ${at} (${kind}), ${how}: ${verdict}`);
      assert.equal(verdict, "verified: 3 of 4 replicas, entry 5");
    }
    assert.ok(refused > whole[part].length * 3, `${refused}`);
  });
}

test("every changed byte of the policy is refused, unless the change is harmless", async () => {
  const whole = example();
  const survivors = [];
  for (const [at, how, policy] of changes(whole.policy)) {
    const verdict = await verdictOf({ ...whole, policy });
    if (verdict.startsWith("verified")) survivors.push([at, how, verdict]);
  }
  // Only extra spaces, empty lines and a threshold of at most 3 survive. No changed key does, even
  // if it did not sign here, because its id is its hash.
  const source = text(whole.policy);
  for (const [at, how, verdict] of survivors) {
    const start = source.lastIndexOf("\n", at - 1) + 1;
    const line = source.slice(start, source.indexOf("\n", at));
    const blank = how === "a space before" || (source[at] === " " && how === "doubled") ||
      (source[at] === "\n" && how === "doubled");
    const threshold = line.startsWith("group replicas 3") && at - start === 15 &&
      how === "the low bit";
    assert.ok(blank || threshold, `byte ${at}, ${how}, of ${line}: ${verdict}`);
  }
});

// ---- Exchanges of every shape

const quorum = await makeQuorum();

/** Returns an exchange with this signature base, certified by a quorum. */
async function sealed({ base, request, response, by = quorum, policy = by.policy, lines }) {
  const { head, proof, fields } = await seal(base, by);
  const own = fields(proof(lines ? await lines(head) : await signatures(by, head)));
  return {
    policy,
    request: { query: "?", fields: [], body: new Uint8Array(), ...request },
    response: { ...response, fields: [...response.fields, ...own] },
  };
}

const EMPTY = await digestOf("");
const PLAIN = {
  base: `"@method";req: GET\n"@authority";req: shop.example\n"@path";req: /a\n"@query";req: ?\n` +
    `"content-digest";req: ${EMPTY}\n"@status": 200\n"content-digest": ${await digestOf("hi")}\n` +
    `"@signature-params": ("@method";req "@authority";req "@path";req "@query";req ` +
    `"content-digest";req "@status" "content-digest");tag="quorate-exchange/1"`,
  request: { method: "GET", path: "/a" },
  response: {
    status: 200, fields: [["Content-Digest", await digestOf("hi")]], body: bytes("hi"),
  },
};

test("without an idempotency key, a response is verified but not fresh", async () => {
  const verdict = await verdictOf(await sealed(PLAIN));
  assert.equal(verdict, "verified, not fresh: 3 of 4 replicas, entry 5");
});

test("a name below localhost has development keys", async () => {
  for (const [name, development] of [
    ["a.localhost", true], ["a.localhost:7400", true], ["localhost", false], ["localhost.a", false],
  ]) {
    const by = await makeQuorum(`${name}/quorate/5f2c9a17d0e84b63/hybrid`);
    const base = PLAIN.base.replace("shop.example", name);
    const verdict = await verify(await sealed({ ...PLAIN, base, by }));
    assert.equal(verdict.development, development, name);
    assert.equal(sentence(verdict).endsWith(" (development keys)"), development);
  }
});

test("a service's own headers, cookies and queries are covered", async () => {
  const covers = "x-api-key;req, x-total";
  const base = `"@method";req: GET\n"@authority";req: shop.example\n"@path";req: /a%2fb\n` +
    `"@query";req: ?q=%C3%A9&\n"accept";req: \n"idempotency-key";req: "a\\"b"\n` +
    `"x-api-key";req: k\tk\n"content-digest";req: ${EMPTY}\n"@status": 200\n` +
    `"set-cookie";bs: :YT0x:, :Yj0y:\n"quorate-covers": ${covers}\n"x-total": 7\n` +
    `"content-digest": ${EMPTY}\n"@signature-params": ("@method";req "@authority";req ` +
    `"@path";req "@query";req "accept";req "idempotency-key";req "x-api-key";req ` +
    `"content-digest";req "@status" "set-cookie";bs "quorate-covers" "x-total" "content-digest")` +
    `;tag="quorate-exchange/1"`;
  const request = {
    method: "GET", path: "/a%2fb", query: "?q=%C3%A9&",
    fields: [["X-API-Key", " k\tk\t"], ["ACCEPT", ""], ["x-other", "\u2014"],
      ["Idempotency-Key", '"a\\"b"']],
  };
  const fields = [["x-total", "7"], ["Set-Cookie", "a=1"], ["set-cookie", "b=2 "],
    ["content-digest", EMPTY], ["Quorate-Covers", covers]];
  const whole = await sealed({ base, request, response: { status: 200, fields, body: bytes("") } });
  assert.equal(await verdictOf(whole), "verified: 3 of 4 replicas, entry 5");
  const other = (fields, from, to) =>
    fields.map(([name, value]) => [name, name.toLowerCase() === from ? to : value]);
  for (const [side, name, value, code] of [
    ["request", "x-api-key", "kk", "not-in-log"],
    ["request", "x-api-key", "k\u00e9", "field-value"],
    ["response", "x-total", "8", "not-in-log"],
    ["response", "set-cookie", "a=1", "not-in-log"],
    ["response", "set-cookie", "\u2014", "field-value"],
    ["response", "quorate-covers", "x-total", "not-in-log"],
    ["response", "quorate-covers", "x-total, x-api-key;req", "covers-order"],
    ["response", "quorate-covers", "x-total, x-total", "covers-twice"],
    ["response", "quorate-covers", "X-Total", "covers-name"],
    ["response", "quorate-covers", "x-total,x-b", "covers-name"],
    ["response", "quorate-covers", "", "covers-name"],
    ["response", "quorate-covers", "etag", "covers-reserved"],
    ["response", "quorate-covers", "quorate-x", "covers-reserved"],
    ["response", "quorate-covers", "content-digest;req", "covers-reserved"],
  ]) {
    const part = { ...whole[side], fields: other(whole[side].fields, name, value) };
    assert.equal(await verdictOf({ ...whole, [side]: part }), code, `${name}: ${value}`);
  }
  for (const [side, fields, code] of [
    ["request", [["Accept", "a"]], "field-repeated"],
    ["request", [["Content-Encoding", "identity"]], "content-coded"],
    ["request", [["Content-Range", "a"]], "content-partial"],
    ["request", [["Content-Digest", await digestOf("x")]], "content-digest-wrong"],
    ["request", [["Content-Digest", EMPTY]], "verified: 3 of 4 replicas, entry 5"],
    ["request", [["X-\u212aey", "a"]], "verified: 3 of 4 replicas, entry 5"],
    ["response", [["X-Total", "7"]], "field-repeated"],
    ["response", [["ETag", '"1"']], "not-in-log"],
    ["response", [["Content-Encoding", "gzip"]], "content-coded"],
    ["response", [["Content-Range", "a"]], "content-partial"],
    ["response", [["Quorate-Index", "5"]], "field-repeated"],
    ["response", [["X-Anything", "a"]], "verified: 3 of 4 replicas, entry 5"],
  ]) {
    const part = { ...whole[side], fields: [...whole[side].fields, ...fields] };
    assert.equal(await verdictOf({ ...whole, [side]: part }), code, `${fields}`);
  }
});

test("HEAD, 204 and 304 have no body", async () => {
  for (const [method, status] of [["HEAD", 200], ["PUT", 204], ["GET", 304]]) {
    const base = PLAIN.base.replace("GET", method).replace(": 200", `: ${status}`)
      .replace(await digestOf("hi"), EMPTY);
    const response = { status, fields: [["Content-Digest", EMPTY]], body: bytes("") };
    const request = { ...PLAIN.request, method };
    const whole = await sealed({ base, request, response });
    assert.match(await verdictOf(whole), /^verified, /);
    whole.response.body = bytes("hi");
    assert.equal(await verdictOf(whole), "content-unexpected");
  }
});

test("an invalid request or final response is refused", async () => {
  const whole = await sealed(PLAIN);
  for (const [side, change, code] of [
    ["request", { method: "G T" }, "request-method"],
    ["request", { path: "a" }, "request-path"],
    ["request", { path: "/a?b" }, "request-path"],
    ["request", { path: "/a#b" }, "request-path"],
    ["request", { path: "/\u00e9" }, "request-path"],
    ["request", { path: "/a\n" }, "request-path"],
    ["request", { path: undefined }, "request-path"],
    ["request", { query: "" }, "request-query"],
    ["request", { query: "?#" }, "request-query"],
    ["request", { query: "?a" }, "not-in-log"],
    ["request", { body: bytes("x") }, "not-in-log"],
    ["response", { status: 199 }, "response-status"],
    ["response", { status: 201 }, "not-in-log"],
    ["response", { body: bytes("ho") }, "content-digest-wrong"],
    ["response", { fields: whole.response.fields.slice(1) }, "field-missing"],
  ]) {
    assert.equal(await verdictOf({ ...whole, [side]: { ...whole[side], ...change } }), code);
  }
  const long = { ...whole.request, path: `/${"a".repeat(65_535)}` };
  assert.equal(await verdictOf({ ...whole, request: long }), "exchange-too-long");
});

// ---- Numbers, base64, files

test("Quorate's own headers must be canonical", async () => {
  for (const value of ["05", "+5", "5 5", "5;a", "0x5", "", "-5", "9223372036854775808", "5.0"]) {
    const exchange = replaced("response", "Quorate-Index: 5", `Quorate-Index: ${value}`);
    assert.equal(await verdictOf(exchange), "field-malformed", value);
  }
  for (const [from, to, code] of [
    ["Quorate-Index: 5", "Quorate-Index: 6", "index-differs"],
    ["Quorate-Epoch: 0", "Quorate-Epoch: 9223372036854775807", "not-in-log"],
    ["Quorate-Epoch: 0", "Quorate-Epoch: 00", "field-malformed"],
    ["Quorate-Salt: :AAECAwQFBgcICQoLDA0ODw==:", "Quorate-Salt: :AAECAwQFBgcICQoLDA0ODw:",
      "field-malformed"],
    ["ODw==:", "ODx==:", "field-malformed"],
    ["ODw==:", "ODw==:;a", "field-malformed"],
    [":S6aXN", ": S6aXN", "field-malformed"],
    ["sha-256=:S6aXN", "sha-512=:S6aXN", "field-malformed"],
    ["Quorate-Proof: :Y", "Quorate-Proof: Y", "field-malformed"],
    ["Content-Digest: sha-256", "Content-Digest: sha-512=:AA==:, sha-256", "content-digest-wrong"],
  ]) {
    assert.equal(await verdictOf(replaced("response", from, to)), code, to);
  }
});

test("saved files must be canonical", async () => {
  for (const [part, from, to, code] of [
    ["request", "HTTP/1.1", "HTTP/1.0", "file-start-line"],
    ["request", "/orders", "http://a/orders", "file-start-line"],
    ["request", "/orders", "*", "file-start-line"],
    ["request", "/orders", "/orders#a", "file-start-line"],
    ["request", "Host: shop.example\r\n", "", "file-host"],
    ["request", "Host:", "Host: a\r\nHost:", "file-host"],
    ["request", "Host:", "Host :", "file-header-line"],
    ["request", "User-", " User-", "file-header-line"],
    ["request", "\r\n\r\n", "\n\n", "file-truncated"],
    ["request", "Content-Length: 22", "Content-Length: 022", "file-content-length"],
    ["request", "Content-Length: 22\r\n", "", "file-content-length"],
    ["request", "Content-Length", "Content-Length: 22\r\nContent-Length", "file-content-length"],
    ["response", "HTTP/1.1 201 Created", "HTTP/1.1 201", "file-start-line"],
    ["response", "HTTP/1.1 201 Created", "HTTP/1.1 201 ", "verified: 3 of 4 replicas, entry 5"],
    ["response", "HTTP/1.1 201", "HTTP/1.1 103", "file-interim"],
    ["response", "HTTP/1.1 201", "HTTP/1.1 601", "file-start-line"],
    ["response", "Link:", "Transfer-Encoding: chunked\r\nLink:", "file-transfer-encoding"],
    ["response", "Link:", "Li\rnk:", "file-header-line"],
  ]) {
    assert.equal(await verdictOf(replaced(part, from, to)), code, to);
  }
});

// ---- The proof's text and its signatures

/** Returns the verdict for the plain exchange with a modified proof text. */
async function verdictWithProof(proof, lines) {
  const { head, proof: text, fields } = await seal(PLAIN.base, quorum);
  const whole = await sealed(PLAIN);
  const own = fields(proof(text(lines ? await lines(head) : await signatures(quorum, head))));
  const response = { ...PLAIN.response, fields: [...PLAIN.response.fields, ...own] };
  return verdictOf({ ...whole, response });
}

const VERIFIED = "verified, not fresh: 3 of 4 replicas, entry 5";

test("the text of a proof must be canonical", async () => {
  const cases = [
    [(proof) => proof, VERIFIED],
    [(proof) => proof.slice(0, -1), "checkpoint-malformed"],
    [(proof) => `${proof}\n`, "checkpoint-malformed"],
    [(proof) => `\ufeff${proof}`, "proof-malformed"],
    [(proof) => proof.replace("@v1\n", "@v1\nextra AAAA\n"), "proof-malformed"],
    [(proof) => proof.replace("@v1\n", "@v1\r\n"), "proof-malformed"],
    [(proof) => proof.replace("index 5", "index 05"), "proof-malformed"],
    [(proof) => proof.replace("index 5", "index 6"), "index-differs"],
    [(proof) => proof.replace("index 5", "index 7"), "index-beyond-head"],
    [(proof) => proof.replace("\n7\n", "\n8\n"), "signature-wrong"],
    [(proof) => proof.replace("\n7\n", "\n07\n"), "checkpoint-malformed"],
    [(proof) => proof.replace("\n7\n", "\n9223372036854775808\n"), "checkpoint-malformed"],
    [(proof) => proof.replace("\n7\n", "\n7\nmore\n"), "checkpoint-malformed"],
    [(proof) => proof.replace(/^(.*\n.*\n)(.*\n)/, "$1"), "not-in-log"],
    [(proof) => proof.replace(/^(.*\n.*\n)(.*\n)/, "$1$2$2"), "not-in-log"],
    [(proof) => proof.replace(/^(.*\n.*\n)(.*\n)/, `$1${`${"A".repeat(43)}=\n`.repeat(64)}`),
      "proof-malformed"],
    [(proof) => proof.replace(ORIGIN, ORIGIN.replace("/bft", "/hybrid")), "origin-differs"],
    [(proof) => proof.replaceAll("\u2014 ", "- "), "checkpoint-malformed"],
    [(proof) => proof + "x".repeat(65_536), "proof-too-long"],
    [(proof) => proof + quorum.line({ name: "a", id: [1, 2, 3, 4] }, [5]).repeat(252), VERIFIED],
    [(proof) => proof + quorum.line({ name: "a", id: [1, 2, 3, 4] }, [5]).repeat(253),
      "checkpoint-malformed"],
    [(proof) => proof + quorum.line({ name: "a", id: [1, 2, 3, 4] }), "checkpoint-malformed"],
    [(proof) => proof + quorum.line({ name: "a\u00a0b", id: [1, 2, 3, 4] }, [5]),
      "checkpoint-malformed"],
  ];
  for (const [change, outcome] of cases) {
    assert.equal(await verdictWithProof(change), outcome, `${change}`);
  }
});

test("each known signer counts once, and one invalid signature invalidates the head", async () => {
  const log = (head) => quorum.logLine(0, head);
  const cosigned = (head, signers) => signatures(quorum, head, signers);
  const whole = (head) => cosigned(head, [0, 1, 2]);
  const [{ name, id }] = quorum.witnesses;
  const cases = [
    [async (head) => cosigned(head, [0, 1]), "quorum-missing"],
    [async (head) => cosigned(head, [3, 3, 3, 1]), "quorum-missing"],
    [async (head) => cosigned(head, [3, 1, 0, 0]), VERIFIED],
    [async (head) => cosigned(head, [0, 1, 2, 3]), VERIFIED.replace("3 of", "4 of")],
    [async (head) => (await whole(head)).replace(await log(head), ""), "log-signature-missing"],
    [async (head) => (await log(head)).repeat(4), "quorum-missing"],
    [async (head) => (await whole(head)) + quorum.line({ name: "a", id }, [7]), VERIFIED],
    [async (head) => (await whole(head)) + quorum.line({ name, id: [1, 1, 1, 1] }, [7]), VERIFIED],
    [async (head) => (await whole(head)) + quorum.line({ name, id }, [7]), "signature-wrong"],
    [async (head) => (await whole(head)) + quorum.line({ name, id }, Buffer.alloc(73)),
      "signature-wrong"],
    [async (head) => (await whole(head)) + (await quorum.cosignerLine(3, `${head}x`)),
      "signature-wrong"],
    [async (head) => (await whole(head)) + (await quorum.logLine(3, `${head}x`)),
      "signature-wrong"],
    [async (head) => (await whole(head)) + (await quorum.cosignerLine(3, head, (1n << 63n) - 1n)),
      VERIFIED.replace("3 of", "4 of")],
    [async (head) => (await whole(head)) + (await quorum.cosignerLine(3, head, 1n << 63n)),
      "signature-wrong"],
    [async (head) => (await cosigned(head, [0, 1])) + (await quorum.cosignerLine(0, head, 1n)),
      "quorum-missing"],
  ];
  for (const [lines, outcome] of cases) {
    assert.equal(await verdictWithProof((proof) => proof, lines), outcome, `${lines}`);
  }
});

test("S must be below L, and R an encoding of a point that is not of small order", async () => {
  const L = 2n ** 252n + 27742317777372353535851937790883648493n;
  const little = (number) => Buffer.from(number.toString(16).padStart(64, "0"), "hex").reverse();
  const number = (bytes) => BigInt(`0x${Buffer.from(bytes).reverse().toString("hex")}`);
  const altered = (change) => async (head) => {
    const lines = await signatures(quorum, head);
    const line = await quorum.cosignerLine(3, head);
    const all = Buffer.from(line.split(" ")[2], "base64");
    const [front, r, s] = [all.subarray(4, 12), all.subarray(12, 44), all.subarray(44)];
    return lines + quorum.line(quorum.witnesses[3], front, ...change(r, s));
  };
  const outcome = (change) => verdictWithProof((proof) => proof, altered(change));
  assert.equal(await outcome((r, s) => [r, s]), VERIFIED.replace("3 of", "4 of"));
  assert.equal(await outcome((r, s) => [r, little(number(s) + L)]), "signature-wrong");
  for (const r of WEAK_POINTS) {
    assert.equal(await outcome((parsed, s) => [r, s]), "signature-wrong");
    assert.equal(await outcome(() => [r, Buffer.alloc(32)]), "signature-wrong");
  }
});

/** All encodings of points of small order, including the non-canonical ones. */
const WEAK_POINTS = [
  "00".repeat(32), `01${"00".repeat(31)}`, `${"00".repeat(31)}80`, `01${"00".repeat(30)}80`,
  `ec${"ff".repeat(30)}7f`, `ec${"ff".repeat(31)}`, `ed${"ff".repeat(30)}7f`,
  `ed${"ff".repeat(31)}`, `ee${"ff".repeat(30)}7f`, `ee${"ff".repeat(31)}`,
  "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
  "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
  "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
  "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85",
].map((text) => Buffer.from(text, "hex"));

test("a head can be verified without an exchange", async () => {
  const { head } = await seal(PLAIN.base, quorum);
  const checkpoint = `${head}\n${await signatures(quorum, head)}`;
  const { signers, replicas, size } = await verifyCheckpoint({ policy: quorum.policy, checkpoint });
  assert.deepEqual([signers, replicas, size], [3, 4, 7]);
  for (const [wrong, code] of [
    [checkpoint.replace("\n7\n", "\n8\n"), "signature-wrong"],
    [checkpoint.slice(0, -1), "checkpoint-malformed"],
    [`${head}\n${await signatures(quorum, head, [0, 1])}`, "quorum-missing"],
  ]) {
    const checked = verifyCheckpoint({ policy: quorum.policy, checkpoint: wrong });
    await assert.rejects(checked, { name: "NotVerified", code });
  }
});

// ---- The policy

test("weak keys and invalid points are refused even if nothing uses them", async () => {
  const beyond = Buffer.from(`f0${"ff".repeat(30)}7f`, "hex"); // p + 3, a non-canonical point
  const none = Buffer.from(`02${"00".repeat(31)}`, "hex"); // no point has this y coordinate
  for (const key of [...WEAK_POINTS, beyond, none]) {
    const weak = await named("weak.example", [4, ...key]);
    const policy = `${quorum.policy}witness weak ${weak.text}\n`;
    const code = await verdictOf({ ...(await sealed(PLAIN)), policy });
    assert.equal(code, "key-weak", key.toString("hex"));
  }
});

test("an ambiguous or malformed policy is refused", async () => {
  const valid = quorum.policy;
  const [first] = quorum.keys.split("\n");
  const cosigner = quorum.witnesses[0];
  const material = Buffer.from(cosigner.text.split("+").slice(2).join("+"), "base64");
  const again = await named("again.example", material);
  const asLog = await named(ORIGIN, [1, ...material.subarray(1)]);
  const other = await named("other.example", [6, ...material.subarray(1)]);
  const changes = [
    ["quorum replicas", "quorum r1", "verified, not fresh: 1 of 1 replicas, entry 5"],
    ["quorum replicas", "quorum r3", "quorum-missing"],
    ["replicas 3 ", "replicas any ", VERIFIED],
    ["replicas 3 ", "replicas 2 ", VERIFIED],
    ["replicas 3 ", "replicas all ", "quorum-missing"],
    ["replicas 3 ", "replicas 0 ", "policy-threshold"],
    ["replicas 3 ", "replicas 5 ", "policy-threshold"],
    ["replicas 3 ", "replicas 03 ", "policy-threshold"],
    ["replicas 3 ", "replicas toString ", "policy-threshold"],
    ["quorum replicas", "# note\n\n\t quorum\treplicas", VERIFIED],
    ["quorum replicas", "quorum none", "policy-unknown-name"],
    ["quorum replicas", "quorum replicas\nquorum replicas", "policy-quorum"],
    ["quorum replicas\n", "", "policy-quorum"],
    ["quorum replicas\n", "quorum replicas", "policy-malformed"],
    ["quorum replicas", "quorum replicas\r", "policy-malformed"],
    ["quorum", "quo\0rum", "policy-malformed"],
    ["quorum replicas", "quorum", "policy-malformed"],
    ["quorum replicas", "__proto__ a\nquorum replicas", "policy-malformed"],
    ["group replicas", "group r0", "policy-name"],
    ["group replicas", "group none", "policy-name"],
    [" r2 r3", " r2 r2", "policy-member-twice"],
    [" r2 r3", " r2 r4", "policy-unknown-name"],
    ["witness r1", "witness r0", "policy-name"],
    ["witness r1", "witness", "policy-malformed"],
    ["log ", "witness x ", "key-type"],
    [first, `${first}\n${first}`, "key-twice"],
    [first, `${first}\nwitness again ${again.text}`, "key-twice"],
    [first, `${first}\nlog ${asLog.text}`, "key-twice"],
    [first, `${first}\nwitness other ${other.text}`, "key-type"],
    [first, `${first} note`, VERIFIED],
    [first, `${first} note more`, "policy-malformed"],
    ["/bft+", "/hybrid+", "key-id"],
    [cosigner.text, cosigner.text.replace(/\+[0-9a-f]{8}/, "+00000000"), "key-id"],
    [cosigner.text, cosigner.text.replace(/.$/, ""), "key-malformed"],
    [cosigner.text, cosigner.text.replace(/\+(?=[^+]*\+)/, "+ "), "key-malformed"],
  ];
  for (const [from, to, outcome] of changes) {
    assert.ok(valid.includes(from), from);
    const policy = valid.replace(from, to);
    const verdict = await verdictOf({ ...(await sealed(PLAIN)), policy });
    assert.equal(verdict, outcome, `${from} -> ${to}`);
  }
  const empty = await verdictOf({ ...(await sealed(PLAIN)), policy: "" });
  assert.equal(empty, "policy-malformed");
  const alone = valid.split("\n").filter((line) => !line.startsWith("log")).join("\n");
  assert.equal(await verdictOf({ ...(await sealed(PLAIN)), policy: alone }), "policy-no-log");
  const long = await verdictOf({ ...(await sealed(PLAIN)), policy: "#".repeat(1 << 20) + valid });
  assert.equal(long, "policy-too-long");
});

test("groups nest, and the verdict counts the witnesses in them", async () => {
  const nested = (text) => `${quorum.keys}${text}`;
  const cases = [
    ["group a 2 r0 r1\ngroup b 2 r2 r3\ngroup c any a b\nquorum c\n", VERIFIED],
    ["group a 2 r0 r1\ngroup b 2 r2 r3\ngroup c all a b\nquorum c\n", "quorum-missing"],
    ["group a 1 r0 r3\ngroup b 1 r2\ngroup c 2 a b\nquorum c\n",
      "verified, not fresh: 2 of 3 replicas, entry 5"],
  ];
  for (const [text, outcome] of cases) {
    assert.equal(await verdictOf({ ...(await sealed(PLAIN)), policy: nested(text) }), outcome);
  }
  const deep = (depth) => {
    const lines = ["group g1 1 r0"];
    for (let at = 2; at <= depth; at += 1) lines.push(`group g${at} 1 g${at - 1}`);
    return nested(`${lines.join("\n")}\nquorum g${depth}\n`);
  };
  const whole = await sealed(PLAIN);
  assert.match(await verdictOf({ ...whole, policy: deep(32) }), /^verified, .* 1 of 1/);
  assert.equal(await verdictOf({ ...whole, policy: deep(33) }), "policy-nesting");
});

// ---- What the verifier remembers

/** Imports the verifier as a browser gets it, without Node's own functions. */
async function importPortable(context) {
  if (process.getBuiltinModule) context.mock.method(process, "getBuiltinModule", () => undefined);
  return await import(new URL("verify.mjs?portable", import.meta.resolve("quorate-client")));
}

test("a remembered signature counts only for its own head and key", async (context) => {
  const header = /^quorate-proof: :(.*):\r$/im.exec(text(example().response))[1];
  const note = Buffer.from(header, "base64").toString().split("\n\n").slice(1).join("\n\n");
  const [origin, size, root, , ...lines] = note.split("\n");
  const [first, second] = lines.slice(1).map((line) => line.split(" ")[2]);
  const [id, other] = [first, second].map((it) => Buffer.from(it, "base64"));
  const borrowed = Buffer.concat([id.subarray(0, 4), other.subarray(4)]).toString("base64");
  const forgeries =
    [[origin, Number(size) + 1, root, "", ...lines].join("\n"), note.replace(first, borrowed)];
  for (const verifyHead of [verifyCheckpoint, (await importPortable(context)).verifyCheckpoint]) {
    const check = (checkpoint) => verifyHead({ policy: example().policy, checkpoint });
    for (const forged of [...forgeries, ...forgeries]) {
      assert.equal((await check(note)).signers, 3);
      await assert.rejects(check(forged), { code: "signature-wrong" });
    }
  }
});

test("a policy whose bytes have changed in place is parsed again", async () => {
  const exchange = { ...example(), policy: new Uint8Array(Buffer.from(example().policy)) };
  assert.match(await verdictOf(exchange), /^verified/);
  exchange.policy[exchange.policy.length - 1] = 0x20;
  assert.equal(await verdictOf(exchange), "policy-malformed");
});

// ---- Platforms

test("without Node's own functions, the verdict is the same", async (context) => {
  const portable = await importPortable(context);
  assert.deepEqual(await portable.verify(example()), await verify(example()));
});

test("without WebCrypto, or without Ed25519 in it, nothing is accepted", async () => {
  const original = Object.getOwnPropertyDescriptor(globalThis, "crypto");
  const { subtle } = globalThis.crypto;
  // A policy that is in use has imported its keys already.
  const policy = await parsePolicy(example().policy);
  const without = {
    digest: (...parts) => subtle.digest(...parts),
    importKey: async () => {
      throw new DOMException("Unrecognized name.", "NotSupportedError");
    },
    verify: async () => true,
  };
  try {
    for (const [crypto, code] of [
      [undefined, "webcrypto-unavailable"],
      [{}, "webcrypto-unavailable"],
      [{ subtle: without }, "ed25519-unavailable"],
    ]) {
      Object.defineProperty(globalThis, "crypto", { value: crypto, configurable: true });
      assert.equal(await verdictOf({ ...example(), policy }), code);
    }
  } finally {
    Object.defineProperty(globalThis, "crypto", original);
  }
  assert.equal(await verdictOf(example()), "verified: 3 of 4 replicas, entry 5");
});

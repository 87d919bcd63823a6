// A quorum with generated keys, which certifies hand-written exchanges for tests.

import { readFileSync } from "node:fs";
import { inCheckout } from "./checkout.mjs";

const { subtle } = globalThis.crypto;
const utf8 = (text) => new TextEncoder().encode(text);
const concat = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
const sha256 = async (...parts) => Buffer.from(await subtle.digest("SHA-256", concat(...parts)));

export const ORIGIN = "shop.example/quorate/5f2c9a17d0e84b63/bft";
export const TIME_S = 1_763_658_123n;

/** Returns the worked example as { policy, request, response }, each as bytes. */
export function example() {
  const read = (name) =>
    new Uint8Array(readFileSync(inCheckout(`crates/proof/testdata/example/${name}`)));
  return {
    policy: read("policy.txt"), request: read("request.http"), response: read("response.http"),
  };
}

/** Generates a key, and returns { name, id, text, sign }. */
export async function makeKey(name, kind) {
  const pair = await subtle.generateKey("Ed25519", true, ["sign", "verify"]);
  const material = concat([kind], new Uint8Array(await subtle.exportKey("raw", pair.publicKey)));
  return { ...(await named(name, material)), sign: (bytes) =>
    subtle.sign("Ed25519", pair.privateKey, bytes) };
}

/** Returns the verifier key { name, id, text } for a type byte followed by a public key. */
export async function named(name, material) {
  const id = (await sha256(utf8(`${name}\n`), material)).subarray(0, 4);
  return { name, id, text: `${name}+${id.toString("hex")}+${concat(material).toString("base64")}` };
}

/** Creates four replicas, with their policy and functions that sign as them. */
export async function makeQuorum(origin = ORIGIN) {
  const replicas = [0, 1, 2, 3];
  const logs = await Promise.all(replicas.map(() => makeKey(origin, 1)));
  const witnesses = await Promise.all(
    replicas.map((replica) => makeKey(`org-${replica}.example/r${replica}`, 4)),
  );
  const keys = [
    ...logs.map((key) => `log ${key.text}\n`),
    ...witnesses.map((key, replica) => `witness r${replica} ${key.text}\n`),
  ].join("");
  const line = ({ name, id }, ...parts) =>
    `\u2014 ${name} ${concat(id, ...parts).toString("base64")}\n`;
  return {
    origin, keys, line, witnesses,
    policy: `${keys}group replicas 3 r0 r1 r2 r3\nquorum replicas\n`,
    logLine: async (replica, head) => line(logs[replica], await logs[replica].sign(utf8(head))),
    cosignerLine: async (replica, head, time = TIME_S) => {
      const key = witnesses[replica];
      const timestamp = Buffer.alloc(8);
      timestamp.writeBigUInt64BE(time);
      return line(key, timestamp, await key.sign(utf8(`cosignature/v1\ntime ${time}\n${head}`)));
    },
  };
}

/**
 * Records an exchange as entry 5 of a log of seven, and returns { head, proof, fields }. `proof`
 * builds the proof text from signature lines. `fields` builds Quorate's headers from a proof text.
 */
export async function seal(exchange, { origin, epoch = 0 }) {
  const salt = Uint8Array.from({ length: 16 }, (timestamp, at) => at);
  const state = `sha-256=:${Buffer.alloc(32, 9).toString("base64")}:`;
  const digest = (await sha256(salt, utf8(exchange))).toString("base64");
  const entry = `quorate-exchange/1\nindex 5\nepoch ${epoch}\ntime 1763658123456\n` +
    `state ${state}\nexchange sha-256=:${digest}:\n`;
  const leaf = (bytes) => sha256([0], bytes);
  const node = (left, right) => sha256([1], left, right);
  const others = await Promise.all([0, 1, 2, 3, 4, 6].map((at) => leaf([at])));
  const [a, b, c, d, e, g] = others;
  const left = await node(await node(a, b), await node(c, d));
  const middle = await node(e, await leaf(utf8(entry)));
  const path = [e, g, left].map((hash) => `${hash.toString("base64")}\n`).join("");
  const root = await node(left, await node(middle, g));
  const head = `${origin}\n7\n${root.toString("base64")}\n`;
  return {
    head,
    proof: (lines) => `c2sp.org/tlog-proof@v1\nindex 5\n${path}\n${head}\n${lines}`,
    fields: (proof) => [
      ["Quorate-Index", "5"],
      ["Quorate-Epoch", String(epoch)],
      ["Quorate-Time", "1763658123456"],
      ["Quorate-State", state],
      ["Quorate-Salt", `:${Buffer.from(salt).toString("base64")}:`],
      ["Quorate-Proof", `:${Buffer.from(proof).toString("base64")}:`],
    ],
  };
}

/** Returns the signature lines of log key 0 and of these cosigners. */
export async function signatures(quorum, head, signers = [0, 1, 2]) {
  const lines = [await quorum.logLine(0, head)];
  for (const signer of signers) lines.push(await quorum.cosignerLine(signer, head));
  return lines.join("");
}

/** Returns the `sha-256=:..:` digest of a body. */
export async function digestOf(body) {
  return `sha-256=:${(await sha256(utf8(body))).toString("base64")}:`;
}

/** Returns the exchange text of a GET whose response is `tea`. */
export async function exchangeText(headers, path = "/") {
  const [sent, digest] = [new Headers(headers), await digestOf("tea")];
  const lines = [
    ['"@method";req', "GET"], ['"@authority";req', "shop.example"], ['"@path";req', path],
    ['"@query";req', "?"],
    ...["accept", "accept-language", "idempotency-key"].map((it) => [`"${it}";req`, sent.get(it)]),
    ['"content-digest";req', await digestOf("")], ['"@status"', 200], ['"content-digest"', digest],
  ];
  const text = lines.map(([name, value]) => `${name}: ${value}\n`).join("");
  const names = lines.map(([name]) => name).join(" ");
  return `${text}"@signature-params": (${names});tag="quorate-exchange/1"`;
}

/** Returns a response to a GET, by default of `/`, with a quorum's proof. */
export async function proveRoot(quorum, { headers }, path = "/") {
  const [base, digest] = [await exchangeText(headers, path), await digestOf("tea")];
  const { head, proof, fields } = await seal(base, quorum);
  const proven = [["content-digest", digest], ...fields(proof(await signatures(quorum, head)))];
  return new Response(Buffer.from("tea"), { headers: proven });
}

/** Returns `GET /` and its proven response, in the form that `verify` takes. */
export async function savedExchange(quorum) {
  const fields = [["accept", "*/*"], ["accept-language", "*"], ["idempotency-key", "a"]];
  const { status, headers } = await proveRoot(quorum, { headers: fields });
  return {
    request: { method: "GET", path: "/", query: "?", fields, body: utf8("") },
    response: { status, fields: [...headers], body: utf8("tea") },
  };
}

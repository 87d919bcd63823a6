// Reads policies and signing keys, also after an editor has saved them in its own way.

import { Unsendable } from "./transport.mjs";
import { NotVerified, parsePolicy, steps } from "./verify.mjs";

/** @import { KeyInput, PolicyInput } from "../types/index.mjs" */
/** @import { Parsed, Signer } from "../types/internal.mjs" */
/** @typedef {{ privateKey: CryptoKey, publicKey?: CryptoKey }} Pair */

const KEY_FILE = /^quorate-key\/1\nrole (.*)\npublic ([\dA-Fa-f]{64})\nsecret ([\dA-Fa-f]{64})\n$/;

/** The bytes before the seed of an Ed25519 key in PKCS #8 (RFC 8410). */
const PKCS8_PREFIX = "302e020100300506032b657004220420";

/**
 * Decodes a text file, and undoes a byte-order mark, UTF-16, CRLF and a changed end. Returns
 * undefined if it is not text.
 *
 * @param {string | Uint8Array} file
 */
function plainText(file) {
  let text = file;
  if (typeof text !== "string") {
    const marks = new Map([["fffe", "utf-16le"], ["feff", "utf-16be"]]);
    const encoding = marks.get(steps.hex(text.subarray(0, 2))) ?? "utf-8";
    try {
      text = new TextDecoder(encoding, { fatal: true }).decode(text);
    } catch {
      return undefined;
    }
  }
  const lines = text.replace(/^\ufeff/, "").replace(/\r+\n?/g, (end) =>
    (end.endsWith("\n") ? "\n" : "\n".repeat(end.length)));
  return `${lines.replace(/(?<!\n)\n+$/, "")}\n`;
}

/** @type {(value: unknown) => value is string | Uint8Array} */
const isFile = (value) => typeof value === "string" || value instanceof Uint8Array;

/**
 * Parses the file of a policy or policy chain, unless it is already parsed.
 *
 * @param {PolicyInput} file
 * @returns {Promise<Parsed>}
 */
export async function loadPolicy(file) {
  if (!isFile(file)) {
    if (typeof file?.text === "string") return await steps.toPolicy(file);
    throw new NotVerified("policy-malformed", "`policy` must be the text or bytes of policy.txt");
  }
  if (typeof file === "string" && /^[^\r\n]+$/.test(file)) {
    throw new NotVerified("policy-malformed", "`policy` must be the file's text, not its name");
  }
  const text = plainText(file);
  if (text === undefined) {
    throw new NotVerified("file-encoding", "the policy is neither UTF-8 nor marked as UTF-16");
  }
  return await parsePolicy(text);
}

/**
 * Returns the signer for a key file, a key pair or an extractable private key.
 *
 * @param {KeyInput} key
 * @returns {Promise<Signer>}
 */
export async function loadSigner(key) {
  if (isFile(key)) return await parseKeyFile(key);
  const { privateKey, publicKey } = /** @type {Pair} */ (
    "privateKey" in key ? key : { privateKey: key }
  );
  const isSigningKey = privateKey.algorithm?.name === "Ed25519" && privateKey.type === "private";
  if (!isSigningKey) throw new Unsendable("key-malformed", "the key is not a private Ed25519 key");
  // The JWK of a private key also has its public key.
  const source = publicKey ?? privateKey;
  if (!source.extractable) {
    throw new Unsendable("key-malformed", "the key is not extractable, so pass the key pair");
  }
  const { x = "" } = await steps.subtle().exportKey("jwk", source);
  return { privateKey, keyId: `${x.replaceAll("-", "+").replaceAll("_", "/")}=` };
}

/** @param {string | Uint8Array} file */
async function parseKeyFile(file) {
  const [, role, stated, seed] = KEY_FILE.exec(plainText(file) ?? "") ?? [];
  if (seed === undefined) {
    throw new Unsendable("key-malformed", "the key is not the text of a `quorate keygen` file");
  }
  if (role !== "client") throw new Unsendable("key-mismatch", "the key is for another role");
  const pkcs8 = unhex(PKCS8_PREFIX + seed);
  const imported = await steps.subtle().importKey("pkcs8", pkcs8, "Ed25519", true, ["sign"]).catch(
    () => steps.fail("ed25519-unavailable", "this platform's WebCrypto has no Ed25519"));
  const signer = await loadSigner(imported);
  if (signer.keyId !== steps.base64(unhex(stated))) {
    throw new Unsendable("key-mismatch", "the file's public key does not match its secret key");
  }
  return signer;
}

/** @param {string} text */
const unhex = (text) => Uint8Array.from(text.match(/../g) ?? [], (pair) => parseInt(pair, 16));

// @ts-check
// Verifies the block of a proof file. docs/reference/proof.md explains every step.

import { NotVerified, parsePolicy, parseRequest, parseResponse, steps } from "./verify.mjs";

/** @typedef {[string, string][]} HeaderList */
/** @typedef {ReturnType<typeof parseRequest>} Sent */

const PROOF_BLOCK = new RegExp(String.raw`^\s*quorate-proof-file/1\s+policies\s+(\S+)\s+` +
  String.raw`request\s+(\S+)\s+response\s+(\S+)(?:\s+organisation\s+([\w.@+-]{1,100}))?\s*$`);

/**
 * Returns what a block proves under its own policies, or throws `NotVerified`. Of the result, only
 * `organisation` is unproven.
 *
 * @param {string} block
 */
export async function verifyProofFile(block) {
  const malformed = () => {
    throw new NotVerified("proof-file-malformed", "the file is damaged");
  };
  const [, ...values] = PROOF_BLOCK.exec(block) ?? malformed();
  const [chain, request, response] =
    values.slice(0, 3).map((it) => steps.unbase64(it) ?? malformed());
  const sent = parseRequest(request);
  const received = parseResponse(response, sent.method);
  const policies = await parsePolicy(chain);
  const { verdict, policy } = await steps.verifyUnder(policies, sent, received, false);
  const coverage = steps.coverageOf(received);
  /** @type {HeaderList} */
  const proven = [
    ...headersNamed(sent.fields, [...steps.REQUEST_HEADERS, ...coverage.request]),
    ...(steps.bindsHeaders(policy) ? steps.boundHeaders(sent, received) : []),
  ];
  const signer = steps.bindsSigner(policy) ? steps.signerOf(sent) : undefined;
  const signed = await signedComponents(sent, policy.authority);
  const [, name = ""] = proven.find(([header]) => header === "signed-user") ?? [];
  const namesPerson = signer && signed.includes("signed-user") && /^[\w.@+-]{1,100}$/.test(name);
  const covered = headersNamed(received.fields, [...steps.RESPONSE_HEADERS, ...coverage.response]);
  return {
    verdict, signer, person: namesPerson ? name : undefined,
    organisation: signer && values[3],
    policyDigest: await steps.contentDigest(steps.utf8Bytes(policy.text)),
    request: { ...sent, fields: proven }, response: { ...received, fields: covered },
  };
}

/** @type {(fields: HeaderList, names: string[]) => HeaderList} */
const headersNamed = (fields, names) => names.flatMap((name) =>
  steps.valuesOf(fields, name).map((/** @type {string} */ value) => [name, value]));

/**
 * Checks the signer's own signature, if the request has it. Returns what it covers.
 *
 * @type {(sent: Sent, authority: string) => Promise<string[]>}
 */
async function signedComponents(sent, authority) {
  const value = steps.single(sent.fields, "signature");
  if (value === undefined) return [];
  const invalid = () => {
    throw new NotVerified("signature-wrong", "the signature of the request's signer is invalid");
  };
  const input = steps.required(sent.fields, "signature-input");
  const [, params, list] = /^quorate=(\(("[^"]+"(?: "[^"]+")*)\).*)$/.exec(input) ?? invalid();
  const names = list.slice(1, -1).split('" "');
  const derived = new Map([
    ["@method", sent.method], ["@authority", authority], ["@path", sent.path],
    ["@query", sent.query], ["content-digest", await steps.contentDigest(sent.body)],
  ]);
  const valueOf = (/** @type {string} */ name) =>
    derived.get(name) ?? steps.single(sent.fields, name) ?? invalid();
  const lines = names.map((name) => `"${name}": ${valueOf(name)}\n`).join("");
  const key = steps.unbase64(steps.signerOf(sent) ?? invalid()) ?? invalid();
  const signature = steps.byteSequence(value.replace(/^quorate=/, "")) ?? invalid();
  const base = steps.ascii(`${lines}"@signature-params": ${params}`);
  const isValid = signature.length === 64 && steps.isSoundPoint(key) &&
    (await steps.isSigned(key, base, signature));
  return isValid ? names : invalid();
}

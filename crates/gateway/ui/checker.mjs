// The form that verifies an exchange from pasted text or from files.

import { hasReceipt, sentence, verifyReceipt } from "./receipt.mjs";
import { NotVerified, parseRequest, parseResponse, steps, verify } from "./verify.mjs";

/**
 * Restores the bytes of a saved message from pasted text. A text area turns every line ending into
 * LF, and people copy one line ending too many or too few. So this restores CRLF in the head, and
 * adds or removes one final LF if that makes the body match its `Content-Length`. Guessing is safe,
 * because the proof covers the body and the headers.
 */
export function parsePasted(text) {
  const [head, bodyText] = splitHead(text.replace(/\r\n/g, "\n").replace(/^\n+/, ""));
  const bytes = new TextEncoder().encode(bodyText);
  const length = Number(/^content-length:[ \t]*([0-9]+)[ \t]*$/im.exec(head)?.[1] ?? 0);
  let body = bytes;
  if (bytes.length === length + 1 && bytes.at(-1) === 10) body = bytes.subarray(0, length);
  if (bytes.length > 0 && bytes.length + 1 === length) body = Uint8Array.from([...bytes, 10]);
  const lines = new TextEncoder().encode(`${head.replace(/\n/g, "\r\n")}\r\n\r\n`);
  const message = new Uint8Array(lines.length + body.length);
  message.set(lines);
  message.set(body, lines.length);
  return message;
}

/** Splits a message at its first empty line. */
function splitHead(text) {
  const index = text.indexOf("\n\n");
  return index < 0 ? [text.replace(/\n$/, ""), ""] : [text.slice(0, index), text.slice(index + 2)];
}

/** Restores the final line ending of a policy, which copying often drops. */
export function pastedPolicy(text) {
  const lines = text.replace(/\r\n/g, "\n").trim();
  return lines === "" ? "" : `${lines}\n`;
}

/**
 * Verifies an exchange, and returns { good, soft, text, details } for `show`. `good` means that a
 * quorum signed it, and `soft` that only sequencers did. `servedChain` gives the untrusted policy
 * chain of a group, which counts as far as it follows from `policy`.
 */
export async function checkExchange({ policy, request, response }, servedChain = () => "") {
  try {
    const sent = request instanceof Uint8Array ? parseRequest(request) : request;
    const received =
      response instanceof Uint8Array ? parseResponse(response, sent.method) : response;
    const verifier = hasReceipt(received) ? verifyReceipt : verify;
    const chain = await followChain(await steps.toPolicy(policy), sent, servedChain);
    const verdict = await verifier({ policy: chain, request: sent, response: received });
    const details = verdict.verified ? describeProof(verdict, received) : describePromise(verdict);
    if (verdict.ended) details.push(["ended epoch", "the proof is only as safe as its old keys"]);
    details.push(...describeGaps(sent, received));
    return { good: verdict.verified, soft: !verdict.verified, text: sentence(verdict), details };
  } catch (error) {
    if (!(error instanceof NotVerified)) throw error;
    return { good: false, text: `not verified: ${error.message}`, details: [["code", error.code]] };
  }
}

/**
 * Follows the request's group, and after a split the half that owns its tenant. An invalid chain is
 * the server's fault, and says nothing about the exchange.
 */
async function followChain(policy, request, servedChain, asked = []) {
  const { group } = await steps.chainFor(policy, request);
  if (asked.includes(group)) return policy;
  const merged = await steps.mergeChain(policy, request, await servedChain(group));
  return followChain(merged.policy, request, servedChain, [...asked, group]);
}

/** A saved request may be incomplete, so these are warnings and not failures. */
function describeGaps(sent, received) {
  // The gateway adds `Forwarded` to every request.
  const names = steps.uncheckedHeaders(sent, received).filter((name) => name !== "forwarded");
  const first = steps.coveredValue(received, "first-answer");
  const gaps = [];
  if (names.length > 0) gaps.push(["unchecked headers", `the service got ${names.join(", ")}`]);
  if (first !== undefined) {
    gaps.push(["first answer", `${first}: this proof does not cover the executed request`]);
  }
  return gaps;
}

function describeProof({ names, time, state, size, place, origin }, { status, fields }) {
  const group = origin.split("/")[4];
  const [, location = ""] = fields.find(([name]) => name.toLowerCase() === "location") ?? [];
  const isForced = status === 202 && location.startsWith("/.well-known/quorate-layer2/answer/");
  return [
    ...(group === undefined ? [] : [["group", group]]),
    ["signed by", names.join(", ")],
    ["agreed at", moment(time)],
    ["head", `${size} entries`],
    place === undefined ? ["state", state] : ["final receipt", `position ${place} in layer 2`],
    ...(isForced ? [["forced request", `only queued; its response will be at ${location}`]] : []),
  ];
}

function describePromise({ sequencer, standby, synced, place, time, finalBy, receipt }) {
  return [
    ["soft receipt", `a promise for position ${place} in layer 2, not a quorum's proof`],
    ["signed by", standby === undefined ? `${sequencer} alone` : `${sequencer} and ${standby}`],
    ["stored", synced ? "synced" : "written, but not synced"],
    ["promised at", moment(time)],
    ["final or void by", `${moment(finalBy)}, or later if the replicas are down`],
    ["get the proof", `quorate receipt --save DIR ${receipt}`],
  ];
}

/** Formats Unix milliseconds as a date and time. */
export function moment(ms) {
  const date = new Date(Number(ms));
  return Number.isNaN(date.getTime()) ? `${ms} ms` : date.toISOString().replace("T", " ");
}

/** Shows a verdict. */
export function show(output, { good, soft, text, details }) {
  const { ownerDocument: page } = output;
  const line = page.createElement("strong");
  line.textContent = text;
  const list = page.createElement("dl");
  for (const [name, value] of details) {
    const [term, description] = [page.createElement("dt"), page.createElement("dd")];
    term.textContent = name;
    description.textContent = value;
    list.append(term, description);
  }
  output.className = `verdict ${good ? "good" : soft ? "warn" : "bad"}`;
  output.replaceChildren(line, list);
}

/**
 * Adds the event handlers to a form. The form needs the text areas `policy`, `request` and
 * `response`, a file input `NAME-file` for each, and an `output`. Files are verified byte for byte.
 * `servedChain` returns the text of the server's policy chain, for a group if there are groups.
 */
export function connect(form, servedChain = () => "") {
  const files = new Map();
  const areas = ["policy", "request", "response"].map((name) => form.elements.namedItem(name));
  for (const area of areas) {
    const fileInput = form.elements.namedItem(`${area.name}-file`);
    fileInput.addEventListener("change", async () => {
      const file = fileInput.files[0];
      if (file === undefined) return;
      const bytes = new Uint8Array(await file.arrayBuffer());
      area.value = new TextDecoder().decode(bytes);
      files.set(area.name, bytes);
    });
    area.addEventListener("input", () => files.delete(area.name));
  }
  const inputOf = ({ name, value }) =>
    files.get(name) ?? (name === "policy" ? pastedPolicy(value) : parsePasted(value));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const output = form.querySelector("output");
    try {
      const parts = areas.map((area) => [area.name, inputOf(area)]);
      show(output, await checkExchange(Object.fromEntries(parts), servedChain));
    } catch (error) {
      show(output, { good: false, text: `not verified: ${error}`, details: [] });
    }
  });
}

// @ts-check
// Shows a request and its response. Users have written both, so all of it stays text.

/** @typedef {{ fields: [string, string][], body: Uint8Array }} Message */

/** A longer body would make the page slow. */
const SHOWN_BYTES_MAX = 200_000;

/** These only serve the proof. */
const PLUMBING = ["quorate-covers", "bound-request-fields"];

/** @typedef {Node | string} Child */

/** @type {(name: string, children: Child | Child[], kind?: string) => HTMLElement} */
export function element(name, children, kind = "") {
  const node = document.createElement(name);
  node.className = kind;
  node.append(...[children].flat());
  return node;
}

/** Escapes each character that is invisible, or could change the direction of a line.
 * @type {(text: string) => string} */
export const visible = (text) => text.replace(/(?![\t\n])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu,
  (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`);

/** Returns the terms and values of a `dl`, without those that have no value.
 * @type {(facts: Record<string, string | undefined | false>) => HTMLElement[]} */
export const factList = (facts) => Object.entries(facts).flatMap(([term, value]) =>
  (value ? [element("dt", term), element("dd", visible(value))] : []));

/** A body has a box of its own, so that it cannot pose as a header.
 * @type {(title: string, firstLine: string, message: Message) => HTMLElement} */
export function messageSection(title, firstLine, { fields, body }) {
  const headers = fields.filter(([name]) => !PLUMBING.includes(name));
  const head = [firstLine, ...headers.map(([name, value]) => `${name}: ${value}`)].join("\n");
  const parts = [element("h2", title), element("pre", visible(head), "head")];
  return element("section", body.length === 0 ? parts : [...parts, ...bodyParts(title, body)]);
}

/** @type {(title: string, body: Uint8Array) => HTMLElement[]} */
function bodyParts(title, body) {
  const link = document.createElement("a");
  // With this type, no browser runs it.
  link.href = URL.createObjectURL(new Blob([body.slice()], { type: "application/octet-stream" }));
  link.download = `${title.toLowerCase()}-body.bin`;
  link.append(`Save the body (${body.length} bytes)`);
  const isCut = body.length > SHOWN_BYTES_MAX;
  try {
    const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
    const text = decoder.decode(body.subarray(0, SHOWN_BYTES_MAX), { stream: isCut });
    const shown = element("pre", visible(text.replaceAll("\r\n", "\n")), "body");
    return [shown, element("p", [isCut ? "Only its start is shown. " : "", link], "note")];
  } catch {
    return [element("p", ["The body is not text. ", link], "note")];
  }
}

// @ts-check
// Searches the replica's log, for the operator who has the token of `quorate ui`.

import { element, factList, messageSection, visible } from "./exchange.mjs";

/**
 * @typedef {{ key: string, organisation: string | null, person: string | null }} Signer
 * @typedef {{ fields: [string, string][], text?: string, base64?: string }} Sent
 * @typedef {{ index: number, time: string, signer: Signer | null, method?: string, path?: string,
 *   status?: number, mark?: string | null, event?: string, request?: Sent, response?: Sent }} Row
 */

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const form = /** @type {HTMLFormElement} */ (byId("search"));

/** It stays in this page's memory, and out of the browser's history. */
let token = "";

function takeToken() {
  token = new URLSearchParams(location.hash.slice(1)).get("token") ?? token;
  history.replaceState(null, "", location.pathname);
  form.hidden = token === "";
  byId("search-locked").hidden = token !== "";
}

const conditions = () => new URLSearchParams([...new FormData(form)].map((it) => it.map(String)));

/** @type {(path: string, parameters: URLSearchParams) => Promise<Response>} */
async function ask(path, parameters) {
  const headers = { authorization: `Bearer ${token}` };
  const response = await fetch(`${path}?${parameters}`, { cache: "no-store", headers });
  if (response.ok) return response;
  const { code, detail } = await response.json();
  const remedies = new Map([
    ["log-token", ". Run `quorate ui` again"],
    ["proof-discloses", ". If the reader may have them, choose \u201cReveal credentials\u201d"],
  ]);
  throw new Error(`${detail}${remedies.get(code) ?? ""} (quorate explain ${code})`);
}

/** Returns a handler that shows why its work has failed.
 * @type {(work: () => Promise<void>) => (event: Event) => void} */
const handler = (work) => (event) => {
  event.preventDefault();
  byId("search-problem").textContent = "";
  work().catch((/** @type {Error} */ error) => {
    byId("search-problem").textContent = visible(error.message);
    byId("search-problem").scrollIntoView({ block: "nearest" });
  });
};

/** The search whose rows are shown, and how far back it has come. */
let current = { parameters: conditions(), end: 0, missing: 0 };

async function beginSearch() {
  current = { parameters: conditions(), end: 0, missing: 0 };
  for (const id of ["rows", "chosen", "searched"]) byId(id).replaceChildren();
  await continueSearch();
}

async function continueSearch() {
  const search = current;
  byId("older").hidden = true;
  const { rows, searched, missing, before } = await (await ask("/log", search.parameters)).json();
  if (search !== current) return;
  search.end = Math.max(search.end, searched.end);
  search.missing += missing;
  search.parameters.set("before", String(before));
  byId("rows").append(...rows.map(tableRow));
  const count = byId("rows").children.length;
  byId("found").hidden = count === 0;
  const range = searched.first < search.end
    ? `entries ${searched.first} to ${search.end - 1}` : "no entries";
  byId("searched").textContent = [
    `${count} found among ${range} of this replica's own log. Only a proof is verified.`,
    search.missing > 0 &&
      `${search.missing} of their requests were pruned, erased or never fetched.`,
    "Reads that were not ordered are in no log.",
    "Credentials are masked by their names, which can miss one.",
  ].filter(Boolean).join(" ");
  byId("older").hidden = before === null;
  if (before !== null && rows.length === 0) await continueSearch();
}

const nameOf = (/** @type {Signer | null} */ signer) =>
  (signer ? signer.person ?? signer.organisation ?? `key ${signer.key.slice(0, 8)}` : "");

function tableRow(/** @type {Row} */ { index, time, signer, method, path, status, mark, event }) {
  const button = (/** @type {string} */ text, /** @type {typeof showEntry} */ work) => {
    const node = element("button", text);
    node.addEventListener("click", handler(() => work(index)));
    return node;
  };
  return element("tr", [
    element("td", String(index), "number"),
    element("td", time.replace("T", " ").slice(0, 19)),
    element("td", visible(nameOf(signer))),
    element("td", visible(event ?? `${method} ${path}`), "what"),
    element("td", `${status ?? ""}${mark ? ` (${mark})` : ""}`),
    element("td", event ? [] : [button("Show", showEntry), button("Proof", saveProof)]),
  ]);
}

const messageOf = (/** @type {Sent} */ { fields, text, base64 = "" }) => ({
  fields,
  body: text === undefined
    ? Uint8Array.from(atob(base64), (it) => it.charCodeAt(0)) : new TextEncoder().encode(text),
});

async function showEntry(/** @type {number} */ index) {
  /** @type {Row} */
  const row = await (await ask(`/log/${index}`, conditions())).json();
  const { time, signer, method, path, status, request, response } = row;
  const facts = factList({
    Time: time, Person: signer?.person ?? false, Signer: signer ? `the key ${signer.key}` : "none",
    Headers: "as they were sent; under `users`, the application got only the signed person's name",
  });
  byId("chosen").replaceChildren(
    element("section", [element("h2", `Entry ${index}`), element("dl", facts)]),
    ...(request ? [messageSection("Request", `${method} ${path}`, messageOf(request))] : []),
    ...(response ? [messageSection("Response", `status ${status}`, messageOf(response))] : []),
  );
  byId("chosen").scrollIntoView();
}

async function saveProof(/** @type {number} */ index) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await (await ask(`/log/${index}/proof`, conditions())).blob());
  link.download = `proof-${index}.html`;
  link.click();
}

takeToken();
addEventListener("hashchange", takeToken);
form.addEventListener("submit", handler(beginSearch));
byId("older").addEventListener("click", handler(continueSearch));

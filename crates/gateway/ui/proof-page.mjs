// @ts-check
// The script of a proof file. It shows only what it has verified.

import { factList, messageSection } from "./exchange.mjs";
import { verifyProofFile } from "./proof-file.mjs";

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(text: string, kind: string) => void} */
function showVerdict(text, kind) {
  byId("verdict").textContent = text;
  byId("verdict").className = `verdict ${kind}`;
}

/** @param {Awaited<ReturnType<typeof verifyProofFile>>} proven */
function showProven({ verdict, signer, person, organisation, policyDigest, request, response }) {
  const { signers, replicas, names, index, time, origin, ended, development } = verdict;
  const first = new Map(response.fields).get("first-answer");
  byId("facts").replaceChildren(...factList({
    Time: new Date(Number(time)).toISOString().replace("T", " ").replace("Z", " UTC"),
    Person: person,
    Signer: signer ? `the key ${signer}` : "none is proven",
    Organisation: organisation && `${organisation}, says the sender; compare the key`,
    Service: origin.split("/")[0],
    Entry: `${index}${first ? `, which repeats the response of entry ${first}` : ""}`,
    Cosigners: names.join(", "),
    "Policy digest": policyDigest,
  }));
  const target = request.path + (request.query === "?" ? "" : request.query);
  byId("exchange").replaceChildren(
    messageSection("Request", `${request.method} ${target}`, request),
    messageSection("Response", `status ${response.status}`, response),
  );
  const doubts = [
    ended ? " Their epoch has ended, so the proof is only as safe as its old keys." : "",
    development ? " These are development keys, which protect nothing." : "",
  ].join("");
  const text = `Verified: ${signers} of ${replicas} members have signed this exchange.${doubts}`;
  showVerdict(text, doubts ? "warn" : "good");
}

try {
  showProven(await verifyProofFile(byId("proof").textContent ?? ""));
} catch (error) {
  const { message, code } = /** @type {{ message: string, code?: string }} */ (error);
  showVerdict(`Not verified: ${message}${code ? ` [${code}]` : ""}`, "bad");
}

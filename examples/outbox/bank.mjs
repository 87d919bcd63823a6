// node bank.mjs URL POLICY LEDGER
//
// An ordinary server outside the cluster. It executes each proven `POST URL/charges` once.
// `GET URL/counts` shows all charges, and the calls that it has received since its start.

import { appendFileSync, fsyncSync, ftruncateSync, openSync, readFileSync } from "node:fs";
import { dirname } from "node:path";
import { NotVerified, isPolicyBehind, loadPolicy, verifyCall } from "quorate-client";
import { jsonOf, listen } from "./server.mjs";

/** @import { Answer } from "./server.mjs" */

const [to, policyFile, ledgerFile] = process.argv.slice(2);
const policy = await loadPolicy(readFileSync(policyFile));
const { port, pathname } = new URL(to);
const prefix = pathname.replace(/\/$/, "");

const ledger = openSync(ledgerFile, "a+");
const written = readFileSync(ledger);
// A crash can leave half a line, whose call was never answered.
ftruncateSync(ledger, written.lastIndexOf("\n") + 1);
[ledger, openSync(dirname(ledgerFile), "r")].forEach(fsyncSync);
/** @type {Map<string, Answer>} */
const answers = new Map(String(written).split("\n").slice(0, -1).map((it) => JSON.parse(it)));
let received = 0;

/** It never awaits, so that two attempts of one call cannot both find it new.
 * @type {(key: string, charge: { order: number, cents: number }) => Answer} */
function chargeOnce(key, { order, cents }) {
  const known = answers.get(key);
  if (known) return known;
  /** @type {Answer} */
  const answer = Number.isSafeInteger(cents) && cents > 0
    ? [201, { charge: answers.size + 1, order, cents }] : [402, { error: "declined" }];
  try {
    appendFileSync(ledger, `${JSON.stringify([key, answer])}\n`);
    fsyncSync(ledger);
  } catch (error) {
    // Only a restart can tell what the ledger now holds.
    console.error(error);
    process.exit(1);
  }
  answers.set(key, answer);
  return answer;
}

listen(port, async (call) => {
  const line = `${call.method} ${call.path}`;
  if (line === `GET ${prefix}/counts`) {
    return [200, { charges: [...answers.values()].filter(([it]) => it === 201).length, received }];
  }
  if (line !== `POST ${prefix}/charges`) return [404, { error: "not found" }];
  received += 1;
  try {
    const { origin, id } = await verifyCall({ policy, call, to });
    return chargeOnce(`${origin} ${id}`, jsonOf(call));
  } catch (error) {
    if (!(error instanceof NotVerified)) throw error;
    // A 401 settles the call, while a 503 lets it wait until the bank has the new policy.
    return [(await isPolicyBehind({ policy, call })) ? 503 : 401, { error: error.code }];
  }
});

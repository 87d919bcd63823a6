// node transfers.mjs URL
//
// Moves money between tenants, which may be in different groups. URL is that of the destination
// `shops`. Whenever no transfer is pending, the balances have their first sum. It has no login.

import { randomBytes } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { NotVerified, loadPolicy, verifyCall } from "quorate-client";
import { Outbox } from "./outbox.mjs";
import { jsonOf, listen, loadState, saveAtExit } from "./server.mjs";

/** @import { SentRequest } from "quorate-client" */
/** @import { Result } from "./outbox.mjs" */
/** @import { Answer } from "./server.mjs" */
/** @typedef {{ id: string, from: string, to: string, amount: number }} Transfer */

const RETRY_MS = 10_000;

// The policy exists only once the cluster does, so a deployment adds it.
const policy = existsSync("policy.txt") && (await loadPolicy(readFileSync("policy.txt")));
const saved = loadState();
/** @type {Record<string, { balance: number, pending: number }>} */
const shops = Object.assign(Object.create(null), saved.shops);
const answers = /** @type {Record<string, Answer>} */ (saved.answers ?? {});
const outbox = new Outbox({ shops: settle }, send, saved.outbox);
saveAtExit({ shops, answers, outbox });

const isName = (/** @type {unknown} */ it) => typeof it === "string" && /^[a-z]{1,32}$/.test(it);
const isAmount = (/** @type {number} */ it) => Number.isSafeInteger(it) && it > 0;

/** @type {(from: string, wanted: { to: string, amount: number }) => Answer} */
function debit(from, { to, amount }) {
  if (!isName(to) || !isAmount(amount)) return [400, { error: "name a shop and an amount" }];
  if (amount > shops[from].balance) return [402, { error: "the balance is too low" }];
  shops[from].balance -= amount;
  shops[from].pending += amount;
  // A transfer may need several calls, so it has its own ID, which each proof covers.
  send({ id: randomBytes(16).toString("hex"), from, to, amount });
  return [202, shops[from]];
}

function send(/** @type {Transfer} */ transfer) {
  outbox.call("shops", `POST /shops/${transfer.to}/credits`, transfer, transfer);
}

/** @type {(name: string, call: SentRequest) => Promise<Answer>} */
async function credit(name, call) {
  const proven = policy && (await verifyCall({ policy, call, to: process.argv[2] }).catch((it) => {
    if (!(it instanceof NotVerified)) throw it;
  }));
  if (!proven) return [401, { error: "the call is not proven" }];
  const { id, from, amount } = jsonOf(call);
  if (!isName(from) || !(await proven.owns(from))) return [401, { error: "another group's shop" }];
  const key = `${proven.origin} ${id}`;
  if (!answers[key]) {
    const credited = name in shops && isAmount(amount);
    if (credited) shops[name].balance += amount;
    // The sender refunds after a refusal, so that must hold even if the shop opens later.
    answers[key] = [200, { id, credited }];
  }
  return answers[key];
}

function settle(/** @type {Transfer} */ transfer, /** @type {Result} */ { vouched, responses }) {
  const [{ status, body }] = responses;
  const answer = vouched === "proven" && status === 200 ? JSON.parse(body ?? "{}") : {};
  // After a 401, a 5xx or a mixed result, an earlier attempt may have been credited.
  if (answer.id !== transfer.id) return outbox.at(Date.now() + RETRY_MS, transfer);
  shops[transfer.from].pending -= transfer.amount;
  if (!answer.credited) shops[transfer.from].balance += transfer.amount;
}

listen(process.env.PORT, (request) => {
  const [, name, rest] = /^\/shops\/([^/]+)(.*)$/.exec(request.path) ?? [];
  const action = isName(name) && request.method + rest;
  if (action === "POST/credits") return credit(name, request);
  if (action === "PUT") return [200, (shops[name] ??= { balance: 100, pending: 0 })];
  if (action === "GET" && name in shops) return [200, shops[name]];
  if (action === "POST/transfers" && name in shops) return debit(name, jsonOf(request));
  return [404, { error: "not found" }];
}, outbox);

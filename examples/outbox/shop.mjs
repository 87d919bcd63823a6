// A shop that charges a bank, and lets unpaid orders expire. README.md shows how to run it.

import { Outbox } from "./outbox.mjs";
import { jsonOf, listen, loadState, saveAtExit } from "./server.mjs";

/** @import { Result } from "./outbox.mjs" */

const EXPIRY_MS = 1000 * Number(process.env.EXPIRY_S ?? 900);

const saved = loadState();
const orders = /** @type {{ id: number, state: string }[]} */ (saved.orders ?? []);
const outbox = new Outbox({ bank: charged }, expire, saved.outbox);
saveAtExit({ orders, outbox });

function charge(/** @type {number} */ id) {
  orders[id - 1].state = "charging";
  outbox.call("bank", "POST /charges", { order: id, cents: 250 }, id);
}

function charged(/** @type {number} */ id, /** @type {Result} */ { vouched, responses }) {
  const status = vouched === "mixed" ? 0 : responses[0].status;
  // After any other result, even a 401, an earlier attempt may have been executed.
  orders[id - 1].state = { 201: "paid", 402: "declined" }[status] ?? "unknown";
}

function expire(/** @type {number} */ id) {
  if (orders[id - 1].state === "open") orders[id - 1].state = "expired";
}

listen(process.env.PORT, (request) => {
  const line = `${request.method} ${request.path}`;
  if (line === "GET /orders") {
    const counts = new Map();
    for (const { state } of orders) counts.set(state, (counts.get(state) ?? 0) + 1);
    return [200, Object.fromEntries([...counts].sort())];
  }
  if (line === "POST /orders") {
    const [{ pay }, id] = [jsonOf(request), orders.length + 1];
    orders.push({ id, state: "open" });
    if (pay === true) charge(id);
    else outbox.at(Date.now() + EXPIRY_MS, id);
    return [201, orders[id - 1]];
  }
  const order = orders[Number(/^POST \/orders\/(\d+)\/pay$/.exec(line)?.[1]) - 1];
  if (!order) return [404, { error: "not found" }];
  if (order.state !== "open") return [409, order];
  charge(order.id);
  return [200, order];
}, outbox);

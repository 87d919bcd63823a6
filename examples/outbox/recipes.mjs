// A Stripe payment and a signed webhook. See docs/tasks/outside-calls.md.

import { createHmac } from "node:crypto";

/** @import { Outbox } from "quorate-client/outbox" */

/** @param {Outbox} outbox
 * @param {string} invoice
 * @param {number} cents
 * @param {string} customer
 * @param {string} method */
export function charge(outbox, invoice, cents, customer, method) {
  const form = new URLSearchParams({
    amount: String(cents), currency: "usd", customer, payment_method: method,
    confirm: "true", off_session: "true", "metadata[invoice]": invoice,
  });
  return outbox.call("stripe", "POST /payment_intents", String(form), invoice, {
    key: invoice,
    contentType: "application/x-www-form-urlencoded",
    headers: { "Stripe-Version": "2024-06-20" },
  });
}

/** Pass `{ onFetch: { hooks: (id, body) => signWebhook(secret, id, body) } }` to the outbox.
 * @type {(secret: string, id: string, body: Buffer) => Record<string, string>} */
export function signWebhook(secret, id, body) {
  const key = Buffer.from(secret.replace(/^whsec_/, ""), "base64");
  const now = String(Math.floor(Date.now() / 1000));
  const signature = createHmac("sha256", key).update(`${id}.${now}.`).update(body).digest("base64");
  return { "webhook-id": id, "webhook-timestamp": now, "webhook-signature": `v1,${signature}` };
}

/** Retries every status but 2xx and 410, for three days.
 * @param {Outbox} outbox
 * @param {string} destination
 * @param {string} path
 * @param {unknown} body
 * @param {unknown} context */
export function sendWebhook(outbox, destination, path, body, context) {
  const retry = Array.from({ length: 200 }, (_, offset) => 300 + offset);
  return outbox.call(destination, `POST ${path}`, body, context, {
    retry: retry.filter((status) => status !== 410),
    deadlineMs: 3 * 86_400_000,
  });
}

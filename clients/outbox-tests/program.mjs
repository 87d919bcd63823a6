// The Node program of the stories. service.py describes its commands.

import crypto from "node:crypto";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { syncBuiltinESMExports } from "node:module";
import { createInterface } from "node:readline";
import { buffer } from "node:stream/consumers";
import { Outbox } from "quorate-client/outbox";
import { charge, sendWebhook, signWebhook } from "./recipes.mjs";
import { Outbox as Released } from "./released.mjs";

let outbox, now, seed, scripts, command;
const events = [];
Date.now = () => now;
crypto.randomBytes = (count) => {
  seed = crypto.createHash("sha256").update(seed).digest();
  return seed.subarray(0, count);
};
syncBuiltinESMExports();

const server = createServer((...exchange) => outbox.serve(...exchange)).listen(0, "127.0.0.1");
await once(server, "listening");

const perform = (actions) => actions.map(([name, ...values]) => program[name](...values));

async function handle(context, result) {
  events.push([context, result]);
  await Promise.resolve();
  perform(scripts[context] ?? []);
}

async function mark(context, result) {
  await handle({ ...context }, result);
  context.state = "paid";
  program.fail();
}

const program = {
  start(saved, isReleased, secret, windowMs) {
    const handlers = { bank: handle, stripe: handle, hooks: handle, marks: mark };
    const options = { windowMs, onFetch: { hooks: (id, body) => signWebhook(secret, id, body) } };
    const state = saved ? JSON.parse(saved.text) : undefined;
    outbox = new (isReleased ? Released : Outbox)(handlers, handle, state, options);
  },
  save: () => ({ text: JSON.stringify(outbox) }),
  act(actions) {
    try {
      return perform(actions);
    } catch (error) {
      return error.message;
    }
  },
  call: (destination, line, body, context, { isHex, ...options }) =>
    outbox.call(destination, line, isHex ? Buffer.from(body, "hex") : body, context, options),
  at: (due, context) => outbox.at(due, context),
  charge: (...values) => charge(outbox, ...values),
  webhook: (...values) => sendWebhook(outbox, ...values),
  queue_and_change(due) {
    const order = { state: "charging" };
    const id = outbox.call("marks", "POST /charges", 0, order);
    outbox.at(due, [order]);
    order.state = "changed";
    return id;
  },
  fail() {
    throw new Error("the story fails this handler");
  },
  async request(method, path, body) {
    const sent = request({ host: "127.0.0.1", port: server.address().port, method, path });
    const [response] = await once(sent.end(body ? JSON.stringify(body) : undefined), "response");
    return [response.statusCode, response.headers, (await buffer(response)).toString("hex")];
  },
};

for await (const text of createInterface({ input: process.stdin })) {
  [now, seed, scripts, command] = JSON.parse(text);
  console.log(JSON.stringify([await perform([command])[0], events.splice(0)]));
}
server.close();

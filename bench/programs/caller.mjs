// A service that counts its requests, and makes N calls for `POST /calls/NAME/N`, for bench/outbox.sh.
import { createServer } from "node:http";
import { Outbox } from "./outbox.mjs";

let count = 0;
/** @type {number[]} The agreed time from each call to its result. */
let delays = [];
const settle = (/** @type {number} */ made) => delays.push(Date.now() - made);
const outbox = new Outbox({ single: settle, confirmed: settle }, () => {});

createServer(async (request, response) => {
  if (await outbox.serve(request, response)) return;
  const [, route, destination, calls] = (request.url ?? "").split("/");
  if (route === "calls") {
    delays = [];
    for (let i = 0; i < Number(calls); i++) outbox.call(destination, "POST /", {}, Date.now());
  }
  response.end(JSON.stringify(route === "delays" ? delays : ++count));
}).listen(Number(process.env.PORT), "127.0.0.1");

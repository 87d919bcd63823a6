// What the example servers share: JSON over node:http, and a state that survives a deployment.

import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";

/** @import { Fields, SentRequest } from "quorate-client" */
/** @import { Outbox } from "./outbox.mjs" */
/** @typedef {[status: number, body: unknown]} Answer */

const BODY_BYTES_MAX = 1 << 20;

/** Listens on the loopback. `route` gets each request in the form that `verifyCall` takes.
 * @param {string | undefined} port
 * @param {(request: SentRequest) => Answer | Promise<Answer>} route
 * @param {Outbox} [outbox] */
export function listen(port, route, outbox) {
  createServer(async (request, response) => {
    const reply = (/** @type {Answer} */ [status, body]) => response
      .writeHead(status, { "content-type": "application/json" }).end(`${JSON.stringify(body)}\n`);
    try {
      if (await outbox?.serve(request, response)) return;
      const { method = "", url = "", headers, headersDistinct } = request;
      if (headers["transfer-encoding"] || Number(headers["content-length"]) > BODY_BYTES_MAX) {
        return reply([413, { error: "a body needs a Content-Length of at most 1 MiB" }]);
      }
      const [path] = url.split("?");
      const fields = /** @type {Fields} */ (Object.entries(headersDistinct)
        .flatMap(([name, values = []]) => values.map((value) => [name, value])));
      const query = url.slice(path.length) || "?";
      reply(await route({ method, path, query, fields, body: await buffer(request) }));
    } catch (error) {
      console.error(error);
      reply([error instanceof SyntaxError ? 400 : 500, { error: "the request failed" }]);
    }
  }).listen(Number(port), "127.0.0.1", () => console.log("listening"));
}

export const jsonOf = (/** @type {SentRequest} */ { body }) =>
  JSON.parse(new TextDecoder().decode(body) || "{}") ?? {};

export const loadState = () =>
  (existsSync("state.json") ? JSON.parse(readFileSync("state.json", "utf8")) : {});

/** A checkpoint or deployment sends SIGTERM. After a crash, the replica replays its log instead. */
export function saveAtExit(/** @type {object} */ state) {
  process.on("SIGTERM", () => {
    writeFileSync("state.json", JSON.stringify(state));
    process.exit(0);
  });
}

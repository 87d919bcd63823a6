// A service with one value, whose gateways signal changes and prove reads without sockets.

import { EventEmitter, once } from "node:events";
import { base64, sha256 } from "./members.mjs";
import { digestOf, exchangeText, seal, signatures } from "./sealed.mjs";

const SALT = Buffer.alloc(16);

/** Returns the exchange text and the digest header of a GET whose response is `body`. */
async function exchangeOf({ headers, path }, body) {
  const [tea, digest] = [await digestOf("tea"), await digestOf(body)];
  return [(await exchangeText(headers, path)).replace(tea, digest), ["content-digest", digest]];
}

/** Plays the gateways of one log. `values` has the value after each entry. */
export class Log {
  values = ["a"];
  orderedAt = [];
  #events = new EventEmitter();

  constructor(quorum) {
    this.quorum = quorum;
  }

  append(...values) {
    this.values.push(...values);
    this.#events.emit("grown");
  }

  head = (size) => new Response(`${this.quorum.origin}\n${size}\n${base64(Buffer.alloc(32))}\n`);

  signal = async ({ after = -1, signal }) => {
    while (this.values.length <= after) await once(this.#events, "grown", { signal });
    return this.head(this.values.length);
  };

  read = (request) => {
    const index = this.values.length - 1;
    if (request.after > index) return this.order(request);
    return this.prove(request, this.values[index], index);
  };

  /** The proof always names entry 5. */
  order = async (request) => {
    const body = this.values.at(-1);
    this.orderedAt.push(performance.now());
    this.append(body);
    const [text, digest] = await exchangeOf(request, body);
    const { head, proof, fields } = await seal(text, this.quorum);
    const headers = [digest, ...fields(proof(await signatures(this.quorum, head)))];
    return new Response(Buffer.from(body), { headers });
  };

  async prove(request, body, index) {
    const { origin, witnesses, line } = this.quorum;
    const [[text, digest], [kind]] = [await exchangeOf(request, body), request.read.split("=")];
    const [root, state] = [base64(sha256([0], sha256(SALT, text))), await digestOf("state")];
    const signed = Buffer.from(`quorate-reads/1\n${origin}\nkind ${kind}\nreplicas 4\n` +
      `index ${index}\nepoch 0\nstate ${state}\ntime 1\nreads 1\nroot sha-256=:${root}:\n`);
    const lines = await Promise.all(witnesses.map(async (it) => line(it, await it.sign(signed))));
    const proof = `quorate-read-proof/1\nkind ${kind}\nposition 0\nreads 1\n\n${lines.join("")}`;
    return new Response(Buffer.from(body), { headers: [
      digest, ["quorate-index", index], ["quorate-epoch", 0], ["quorate-time", 1],
      ["quorate-state", state], ["quorate-salt", `:${base64(SALT)}:`],
      ["quorate-read-proof", `:${base64(Buffer.from(proof))}:`],
    ] });
  }
}

/** Returns the options of `createFetch`. Each gateway has `signal` and `read`, and gets lists. */
export function connect(gateways) {
  const urls = gateways.map((_, at) => `http://gateway-${at}`);
  for (const gateway of gateways) Object.assign(gateway, { polls: [], reads: [] });
  const fetch = async (target, { headers, signal }) => {
    const { origin, pathname: path, search } = new URL(target);
    const gateway = gateways[urls.indexOf(origin)];
    const read = new Headers(headers).get("quorate-read");
    const isPoll = path === "/.well-known/quorate/log/checkpoint";
    const [, after] = (isPoll ? search : read).split("=");
    (isPoll ? gateway.polls : gateway.reads).push(isPoll ? search : read);
    const request = { path, headers, signal, read, after: after && Number(after) };
    return await (isPoll ? gateway.signal : gateway.read)(request);
  };
  return { gateways: urls, fetch };
}

// Tests the failover from a sequencer that hangs, with a mock of `fetch`. It needs no cluster.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { send } from "quorate-client";
import { inCheckout } from "./checkout.mjs";
import { makeQuorum, proveRoot } from "./sealed.mjs";

const STATUS = "/.well-known/quorate/status";
const NEVER = { maxTime: 200_000, attemptTime: 100_000, hedgeAfter: Infinity };
const quorum = await makeQuorum();
const layered = readFileSync(inCheckout("crates/proof/testdata/layer2/policy.txt"), "utf8");
const policy = quorum.policy + layered.match(/^# quorate-layer2\/.*\n/gm).join("");

const prove = (init) => proveRoot(quorum, init);
const hang = ({ signal }) => once(signal, "abort").then(() => Promise.reject(signal.reason));
const decline = () => Response.json({ code: "layer2-not-leading", proven: false }, { status: 503 });
const role = (role) => () => Response.json({ role });

/** Sends a request to mocks that each have a `status` and an `answer`, and records their calls. */
function sendTo(servers, options) {
  const [attempts, statuses] = [[], []];
  const fetch = async (url, init) => {
    const { hostname, pathname } = new URL(url);
    (pathname === STATUS ? statuses : attempts).push({ name: hostname, ...init });
    return await (pathname === STATUS ? servers[hostname].status : servers[hostname].answer)(init);
  };
  const [url, ...also] = Object.keys(servers).map((name) => `http://${name}/`);
  return { attempts, statuses, sent: send(url, { policy, fetch, also, ...NEVER, ...options }) };
}

const namesOf = (calls) => calls.map(({ name }) => name).join("");

test("a leader ends the attempt at a server that hangs", async () => {
  const { sent, attempts, statuses } =
    sendTo({ a: { status: hang, answer: hang }, b: { status: role("leading"), answer: prove } });
  assert.deepEqual((await sent).failures.map(({ error }) => error.code), ["timed-out"]);
  assert.equal(namesOf(attempts), "ab");
  assert.deepEqual(attempts[0].headers, attempts[1].headers);
  assert.deepEqual([statuses[0].name, statuses[0].headers], ["b", []]);
});

test("a false claim to lead ends only one attempt", async () => {
  const events = new EventEmitter();
  const answers = [hang, (init) => once(events, "asked").then(() => prove(init))];
  const { sent, attempts } = sendTo({
    a: { status: role("standby"), answer: (init) => answers.shift()(init) },
    b: { status: role("leading"), answer: decline },
    c: { status: () => (events.emit("asked"), role("standby")()), answer: decline },
  });
  await sent;
  assert.equal(namesOf(attempts), "abca");
});

test("a standby, a gateway and an invalid status end no attempt", async () => {
  const events = new EventEmitter();
  const pages = [
    role("standby"), () => Response.json({ view: 0 }), () => Response.json(null), hang,
    () => Response.json({ role: "leading" }, { status: 503 }), () => Promise.reject(new Error()),
  ];
  const status = (init) => (pages.shift() ?? (() => (events.emit("done"), hang(init))))(init);
  const { sent, attempts, statuses } = sendTo({
    a: { answer: (init) => once(events, "done").then(() => prove(init)) }, b: { status },
  });
  assert.deepEqual((await sent).failures, []);
  assert.equal(namesOf(attempts), "a");
  assert.ok(statuses.at(-1).signal.aborted);
});

test("an abort ends both the attempt and the request for a status", async () => {
  const [abort, reason] = [new AbortController(), new Error()];
  const status = (init) => Promise.all([hang(init), abort.abort(reason)]);
  const { sent, attempts, statuses } =
    sendTo({ a: { answer: hang }, b: { status } }, { signal: abort.signal });
  await assert.rejects(sent, (error) => error === reason);
  assert.deepEqual([...attempts, ...statuses].map(({ signal }) => signal.aborted), [true, true]);
});

/**
 * A program that is unaware of Quorate. Its responses show the clock and many random values.
 *
 * Usage: node program.mjs PORT
 */
import { randomBytes, randomInt, randomUUID } from "node:crypto";
import { readFile } from "node:fs";
import { readFile as read } from "node:fs/promises";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const common = createRequire(import.meta.url)("node:crypto");
const here = new URL(import.meta.url).pathname;
const drawnAtStart = [randomBytes(16).toString("hex"), randomUUID(), Math.random(), Date.now()];

/** Sleeps for a different time in each instance, so that the order of wake-ups varies. */
const sleepUnevenly = () => sleep(Math.trunc(performance.now() * 1000 * process.pid) % 7);

/** Measures a duration, as many programs do for their responses. */
async function elapsed() {
  const [began, beganNs, since] = [performance.now(), process.hrtime.bigint(), process.hrtime()];
  await read(here);
  const ns = Number(process.hrtime.bigint() - beganNs);
  return [performance.now() - began, ns, process.hrtime(since)];
}

const values = async () => ({
  time: Date.now(),
  took: await elapsed(),
  now: new Date().toISOString(),
  text: Date(),
  random: [Math.random(), Math.random(), randomInt(1000), randomInt(5, 9)],
  ids: [randomUUID(), common.randomUUID(), crypto.randomUUID()],
  bytes: [randomBytes(5).toString("hex"), [...crypto.getRandomValues(new Uint16Array(3))]],
});

const promises = () =>
  Promise.all(
    [...Array(9)].map(async () => {
      await sleepUnevenly();
      const first = randomUUID();
      await read(here);
      return [first, Math.random()];
    }),
  );

const callbacks = () =>
  new Promise((done) => {
    const ids = [];
    let left = 9;
    for (let i = 0; i < 9; i++) {
      readFile(here, () => {
        ids[i] = randomUUID();
        if (--left === 0) done(ids);
      });
    }
  });

/** Reads the body, which arrives in an unpredictable number of chunks. */
async function readBody(request) {
  let size = 0;
  for await (const chunk of request) {
    size += chunk.length;
    await null;
  }
  return [size, randomUUID()];
}

const answers = { "/promises": promises, "/callbacks": callbacks, "/body": readBody };

createServer(async (request, response) => {
  const answer = request.url === "/start" ? () => drawnAtStart : (answers[request.url] ?? values);
  response.end(JSON.stringify(await answer(request)));
}).listen(Number(process.argv[2]), "127.0.0.1");

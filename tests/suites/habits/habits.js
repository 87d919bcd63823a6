// See habits.py.
const net = require("net"),
  { once } = require("events"),
  { spawnSync } = require("child_process"),
  vm = require("vm");
const now = () => Number(process.hrtime.bigint()) / 1e6,
  began = now(),
  took = (least) => now() - began >= least - 2;
const sleep = (length) => new Promise((end) => setTimeout(end, length));
const wait = (length) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, length);
async function timesOut(bytes) {
  const server = net.createServer({ pauseOnConnect: true }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const client = net.connect(server.address().port, "127.0.0.1").setTimeout(50);
  client.write(Buffer.alloc(bytes));
  await once(client, "timeout");
  return took(50);
}
const habits = {
  async sleep() {
    await sleep(50);
    return took(50);
  },
  "timed-wait": () => wait(50) == "timed-out" && took(50),
  async "wait-for-rest"() {
    for (let rest; (rest = began + 50 - now()) >= 0;) await sleep(rest);
    return true;
  },
  "read-timeout": () => timesOut(0),
  "write-timeout": () => timesOut(1 << 24),
  periodic: () =>
    new Promise((end) => {
      let turns = 0;
      setInterval(() => ++turns == 5 && end(took(95)), 20);
    }),
  async retry() {
    while (now() < began + 100) await sleep(10);
    return true;
  },
  child: () =>
    spawnSync("sleep", ["9"], { timeout: 50 }).error.code == "ETIMEDOUT" &&
    !spawnSync("sleep", ["0.05"]).status,
  "short-sleeps"() {
    for (let turn = 0; turn < 20; turn++) wait(0.5);
    return took(10);
  },
  duration() {
    Array.from({ length: 200000 }).fill(1);
    return Number.isFinite(200000 / (now() - began));
  },
  spin() {
    while (now() < began + 2);
    return true;
  },
  "next-millisecond"() {
    for (let turn = 0; turn < 20; turn++) for (const last = Date.now(); Date.now() == last;);
    return true;
  },
  async "yield-until"() {
    let isDue;
    setTimeout(() => (isDue = true), 20);
    while (!isDue) await new Promise(setImmediate);
    return true;
  },
  watchdog() {
    try {
      vm.runInNewContext("for (;;);", {}, { timeout: 50 });
    } catch {
      return true;
    }
  },
};
Promise.resolve(habits[process.argv[2]]()).then((ok) => {
  console.log(process.argv[2], ok, now() - began);
  process.exit(ok ? 0 : 1);
});

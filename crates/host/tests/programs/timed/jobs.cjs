// Has a delayed job, an expiring cache and a scheduler.
"use strict";

const { pbkdf2 } = require("node:crypto");

const state = { late: 0, last: 0, ticks: 0, fills: 0, isCached: false };

function finishJob() {
  pbkdf2("a", "b", 1000, 32, "sha256", () => {
    state.late += 1;
    state.last = Date.now();
  });
}

setInterval(() => (state.ticks += 1), 100);
require("node:http")
  .createServer(({ url }, response) => {
    const end = () => response.end(`${state.late} ${state.last} ${state.ticks} ${state.fills} ${Date.now()}`);
    if (url === "/sleep") return setTimeout(end, 10);
    if (url === "/later") setTimeout(finishJob, 30);
    if (url === "/cache" && !state.isCached) {
      state.isCached = true;
      state.fills += 1;
      setTimeout(() => (state.isCached = false), 250);
    }
    return end();
  })
  .listen(Number(process.argv[2]), "127.0.0.1");

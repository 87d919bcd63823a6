// Is a server that the module does not know. Neither of its timers may move a request's clock.
setInterval(() => {}, 5);
require("node:net")
  .createServer((socket) => {
    socket.once("data", () => {
      setTimeout(() => {}, 1).unref();
      require("node:child_process").exec("sleep 0.05", () => socket.end(String(Date.now())));
    });
  })
  .listen(Number(process.env.PORT), "127.0.0.1");

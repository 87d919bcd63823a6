// A service that counts its requests, for bench/programs.sh.
import { createServer } from "node:http";
let count = 0;
const respond = (request, response) => {
  response.setHeader("Content-Type", "text/plain");
  response.end(`${++count}\n`);
};
createServer(respond).listen(process.env.PORT, "127.0.0.1");

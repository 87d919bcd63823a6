// node names.mjs 127.0.0.1:9000
//
// A small HTTP name registry that uses only Node's standard library: POST /names, GET /names,
// GET /names/tea, GET /total. The first to register a name owns it. It knows nothing about quorums.

import { createServer } from "node:http";

const names = new Map();

const notFound = [404, { error: "not found" }];

function create(body) {
  let request;
  try {
    request = JSON.parse(body);
  } catch {
    request = null;
  }
  const { name, owner } = request ?? {};
  if (typeof name !== "string" || typeof owner !== "string" || !/^[a-z0-9-]{1,63}$/.test(name)) {
    return [400, { error: "a registration needs a name and an owner" }];
  }
  if (names.has(name)) {
    return [409, { error: "taken", owner: names.get(name).owner }];
  }
  const registration = { name, owner, number: names.size + 1 };
  names.set(name, registration);
  return [201, registration];
}

function read(path) {
  if (path === "/names") return [200, [...names.values()]];
  if (path === "/total") return [200, { names: names.size }];
  const found = path.startsWith("/names/") ? names.get(path.slice("/names/".length)) : undefined;
  return found ? [200, found] : notFound;
}

function route({ method, url }, body) {
  if (method === "GET") return read(url);
  if (method === "POST" && url === "/names") return create(body);
  return notFound;
}

const server = createServer(async (request, response) => {
  const chunks = [];
  for await (const chunk of request) chunks.push(chunk);
  const [status, value] = route(request, Buffer.concat(chunks).toString());
  const headers = { "Content-Type": "application/json" };
  if (status === 201) headers.Location = `/names/${value.name}`;
  response.writeHead(status, headers).end(`${JSON.stringify(value)}\n`);
});

const [, host, port] = process.argv[2].match(/^(.*):(\d+)$/);
server.listen(Number(port), host, () => console.log(`names at ${process.argv[2]}`));

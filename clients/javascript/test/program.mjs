// A deterministic service for the tests. By default, it describes the request that it received.

import { createHash } from "node:crypto";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";

let count = 0;

const ROUTES = {
  "/count": () => [200, {}, String((count += 1))],
  "/cookies": () => [200, { "set-cookie": ["a=1", "b=2, c"], "x-list": ["1", "2"] }, "baked"],
  "/status": (query) => [Number(query.get("code")), { etag: '"1"' }, ""],
  "/redirect": (query) => [Number(query.get("code")), { location: query.get("to") }, ""],
  "/loop": () => [302, { location: "/loop" }, ""],
};

function describe({ method, url, headers }, body) {
  const sha256 = createHash("sha256").update(body).digest("hex");
  const text = body.length < 4096 ? body.toString() : undefined;
  const shown = Object.entries(headers)
    .filter(([name]) => /^(x-[a-e]|content-t|cookie)/.test(name));
  const json = JSON.stringify({ method, url, headers: Object.fromEntries(shown), sha256, text });
  return [200, { "content-type": "application/json", "x-total": "7" }, json];
}

createServer(async (request, response) => {
  const body = await buffer(request);
  const { pathname, searchParams } = new URL(`http://localhost${request.url}`);
  const [status, headers, text] = ROUTES[pathname]?.(searchParams) ?? describe(request, body);
  response.writeHead(status, headers).end(text);
}).listen(process.env.PORT, "127.0.0.1");

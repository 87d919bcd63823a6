// A small ledger with postgres.js: `node ledger.mjs PORT`. Each path books in a different way.
import { createServer } from "node:http";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { setTimeout } from "node:timers/promises";
import postgres from "postgres";

const sql = postgres(process.env.DATABASE_URL);
const book = (db, amount) => db`SELECT book(${amount}) AS id`;
const total = (db) => db`SELECT sum(amount)::int AS total FROM bookings WHERE amount > ${0}`;

const routes = {
  "/one": () => book(sql, 1),
  "/transaction": () => sql.begin((db) => [book(db, 10), book(db, 10), total(db)]),
  "/batch": () => sql.batch([book(sql, 100), book(sql, 100), total(sql)]),
  "/copy": async () => {
    await pipeline(Readable.from(["1000\n"]), await sql`COPY bookings (amount) FROM STDIN`.writable());
    return total(sql);
  },
  "/slow": () => book(sql, 1_000_000).then((rows) => setTimeout(3000, rows)),
  "/hang": () => {
    for (const path of Object.keys(routes)) routes[path] = () => new Promise(() => {});
    return routes["/hang"]();
  },
};

createServer(async (request, response) => {
  try {
    response.end(JSON.stringify(await routes[request.url]()));
  } catch (error) {
    response.statusCode = 500;
    response.end(`${error.code}: ${error.message}`);
  }
}).listen(Number(process.argv[2]), "127.0.0.1");

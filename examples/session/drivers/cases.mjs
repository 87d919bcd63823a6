// The tests of check.sh for Node's drivers: `node cases.mjs PORT`.
import { rejects } from "node:assert/strict";
import { createServer } from "node:http";
import pg from "pg";
import postgres from "postgres";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const sql = postgres(process.env.DATABASE_URL);
const query = "SELECT colour FROM notes";
const position = "8";

/** @type {Record<string, () => Promise<unknown>>} */
const tests = {
  pg_writes: () => pool.query("SELECT note($1)", ["a"]),
  pg_keeps_error_positions: () => rejects(pool.query(query), { position }),
  postgres_js_keeps_error_positions: async () => {
    await rejects(sql.unsafe(query), { position, query });
    await rejects(sql`SELECT colour FROM notes WHERE body = ${"a"}`, { position });
    await rejects(sql`SELECT 1 +`, { position: "11" });
  },
  postgres_js_corrects_a_shared_error_once: async () => {
    const padded = " ".repeat(100) + query;
    const transaction = () => sql.begin((db) => [db.unsafe(padded), db`SELECT 1`]);
    await rejects(transaction, { position: "108" });
    await rejects(sql.batch([sql`SELECT 1`, sql.unsafe(padded)]), { position: "108" });
  },
};

createServer(async (request, response) => {
  if (request.url === "/") return response.end(Object.keys(tests).join("\n"));
  try {
    await tests[request.url.slice(1)]();
    response.end("ok");
  } catch (error) {
    response.end(String(error));
  }
}).listen(Number(process.argv[2]), "127.0.0.1");

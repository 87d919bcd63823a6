// Runs the steps of drivers.py with node-postgres: `node drivers.mjs URL`.
import { createRequire } from "node:module";

const pg = createRequire(process.env.DRIVERS ?? import.meta.url)("pg");
const pool = new pg.Pool({ connectionString: process.argv[2], max: 2 });
const seen = {};

async function session(name, run) {
  const client = await pool.connect();
  try {
    await client.query(`SET quorate.session TO 'pg-${name}'`);
    await run(client);
  } finally {
    client.release();
  }
}

await session("transaction", async (client) => {
  await client.query("BEGIN");
  const insert = "INSERT INTO accounts VALUES (1, $1) RETURNING id, name, balance";
  const { id, name, balance } = (await client.query(insert, ["a"])).rows[0];
  seen.transaction = [id, name, balance];
  await client.query("UPDATE accounts SET balance = balance + $1 WHERE id = 1", [5]);
  await client.query("COMMIT");
});
await session("error", async (client) => {
  const insert = "INSERT INTO accounts VALUES ($1, $2)";
  await client.query(insert, [1, "twice"]).catch((error) => (seen.error = error.code));
  await client.query(insert, [2, "retried"]);
});
await session("savepoint", async (client) => {
  await client.query("BEGIN");
  await client.query("INSERT INTO accounts VALUES (3, 'kept')");
  await client.query("SAVEPOINT s");
  await client.query("INSERT INTO accounts VALUES (3, 'lost')").catch(() => {});
  await client.query("ROLLBACK TO s");
  const { rows } = await client.query("SELECT count(*)::int FROM accounts");
  seen.savepoint = [rows[0].count];
  await client.query("COMMIT");
});
await session("prepared", async (client) => {
  seen.prepared = [];
  const text = "SELECT balance + $1 AS sum FROM accounts WHERE id = 1";
  for (let n = 0; n < 10; n++) {
    seen.prepared.push((await client.query({ name: "ask", text, values: [n] })).rows[0].sum);
  }
  const many = "INSERT INTO accounts VALUES (10, 'many'), (11, 'many'), (12, 'many')";
  await client.query(many);
});
const update = "UPDATE accounts SET balance = balance + 1 WHERE id = 2";
const one = (n) => session(`pool-${n}`, (client) => client.query(update));
await Promise.all(Array.from({ length: 12 }, (_, n) => one(n)));
console.log(JSON.stringify(seen));
await pool.end();

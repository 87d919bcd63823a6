// The shop of shop.py, with Express and node-postgres. It knows nothing about quorums.
//
//   quorate dev --session --run 'node shop.mjs' --database postgres://..
import express from "express";
import pg from "pg";

const [app, sessions] = [express(), new Map()];
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
app.use(express.json());

const idOf = (request) => /shop=(\w+)/.exec(request.headers.cookie ?? "")?.[1];

app.post("/session", (request, response) => {
  const [id, { customer }] = [Math.random().toString(36).slice(2), request.body];
  sessions.set(id, { customer, cart: {} });
  response.status(201).set("Set-Cookie", `shop=${id}; Path=/`).json({ customer });
});

app.use((request, response, next) => {
  request.session = sessions.get(idOf(request));
  if (request.session || request.path === "/items") next();
  else response.status(401).json({ error: "no session" });
});

app.get("/items", async (request, response) => {
  const { rows } = await pool.query("SELECT * FROM items ORDER BY id");
  response.json(rows);
});

app.post("/cart", ({ body, session }, response) => {
  session.cart[body.item] = body.quantity;
  response.json(session.cart);
});

app.get("/cart", ({ session }, response) => response.json(session.cart));

// Updates the stock and inserts the order and its shipments, in one transaction.
app.post("/orders", async ({ session }, response) => {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    let total = 0;
    for (const [item, quantity] of Object.entries(session.cart)) {
      const take = "UPDATE items SET stock = stock - $1 WHERE id = $2 RETURNING price";
      total += (await client.query(take, [quantity, item])).rows[0].price * quantity;
    }
    const insert = "INSERT INTO orders (customer, total) VALUES ($1, $2) RETURNING id, total";
    const placed = (await client.query(insert, [session.customer, total])).rows[0];
    for (const [item, quantity] of Object.entries(session.cart)) {
      const ship = 'INSERT INTO shipments ("order", item, quantity) VALUES ($1, $2, $3)';
      await client.query(ship, [placed.id, item, quantity]);
    }
    await client.query("COMMIT");
    session.cart = {};
    response.status(201).json(placed);
  } catch (error) {
    await client.query("ROLLBACK");
    response.status(409).json({ error: error.message });
  } finally {
    client.release();
  }
});

app.delete("/session", (request, response) => {
  sessions.delete(idOf(request));
  response.status(204).end();
});

const { PORT } = process.env;
app.listen(PORT, "127.0.0.1", () => console.log(`shop at ${PORT}`));

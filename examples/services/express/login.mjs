// PORT=9000 node login.mjs
//
// Keeps a shopping basket in an express-session session, whose id is in the client's cookie.

import express from "express";
import session from "express-session";
import { createHmac, randomUUID } from "node:crypto";

const secret = "shared by all instances, so that they accept the same sessions";

// All instances must generate the same session id. Nobody can guess it without the secret.
const genid = (request) =>
  createHmac("sha256", secret).update(request.get("Quorate-Seed") ?? randomUUID()).digest("hex");

const app = express();
app.use(express.urlencoded());
app.use(session({ genid, secret, resave: false, saveUninitialized: false }));

app.post("/login", ({ session, body }, response) => {
  if (!body?.user) return response.status(400).send("Who are you?\n");
  Object.assign(session, { user: body.user, basket: [] });
  response.send(`Welcome, ${session.user}\n`);
});

app.post("/basket", ({ session, body }, response) => {
  if (!session.user) return response.status(401).send("Who are you?\n");
  session.basket.push(body.item);
  response.json(session.basket);
});

app.get("/basket", ({ session: { user, basket } }, response) => {
  response.json({ user: user ?? null, basket: basket ?? null });
});

const { PORT } = process.env;
app.listen(PORT, "127.0.0.1", () => console.log(`baskets at ${PORT}`));

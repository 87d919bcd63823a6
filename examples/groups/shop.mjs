// Many shops behind one login, spread over groups. It needs only Node 20. In this folder:
//
//   quorate dev --groups 2 --by 'path:/shops/{tenant}' --shared '/*' --run 'node shop.mjs'
//
//   POST /signup, POST /login   {"user", "password"}   sets the cookie
//   PUT  /shops/NAME                                   opens a shop, which the user then owns
//   POST /shops/NAME/items      {"item"}               adds an item to the user's shop
//   GET  /shops/NAME                                   shows a shop to anybody
//
// Each group runs this program with its own files. Requests outside /shops/ all reach the home
// group, so only that group has the accounts. The others cannot look up a user or a session, so
// they check the cookie's signature instead. Quorate gives all instances of a group the same clock
// and random numbers.

import { createHmac, randomBytes, scryptSync, timingSafeEqual } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

const VERSION = 1;
// Replace this key. It must come with the program's files, because each group would generate a
// different one. Every operator can read it, and so can sign a cookie for any user.
const COOKIE_KEY = "an example key, which protects nothing";
// No group can tell the others about a logout, so a cookie is valid until it expires.
const SESSION_S = 3600;

class HttpError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

function need(condition, status, message) {
  if (!condition) throw new HttpError(status, message);
}

// The data is in files, because a deployment keeps the folder but not the memory.

function fileOf(table, name) {
  const isName = typeof name === "string" && /^[a-z][a-z0-9-]{0,31}$/.test(name);
  need(isName, 400, "a name is a lower-case letter, and up to 31 more letters, digits or hyphens");
  return `${table}/${name}.json`;
}

function load(table, name) {
  const file = fileOf(table, name);
  return existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : undefined;
}

function save(table, name, value) {
  mkdirSync(table, { recursive: true });
  writeFileSync(fileOf(table, name), JSON.stringify(value));
}

// Accounts and sessions

const signature = (text) => createHmac("sha256", COOKIE_KEY).update(text).digest("hex");
const areEqual = (one, other) => timingSafeEqual(Buffer.from(one), Buffer.from(other));

function hashOf(password, salt) {
  need(typeof password === "string" && password !== "", 400, "the password is missing");
  return scryptSync(password, salt, 32).toString("hex");
}

function signUp({ user, password }) {
  need(!load("accounts", user), 409, "the name is taken");
  const salt = randomBytes(16).toString("hex");
  save("accounts", user, { salt, hash: hashOf(password, salt) });
  return [201, { user }, sessionHeaders(user)];
}

function logIn({ user, password }) {
  const account = load("accounts", user);
  need(account && areEqual(account.hash, hashOf(password, account.salt)), 403, "the login failed");
  return [200, { user }, sessionHeaders(user)];
}

function sessionHeaders(user) {
  const claim = `${user}.${Date.now() + 1000 * SESSION_S}`;
  const attributes = `Path=/; Max-Age=${SESSION_S}; HttpOnly; SameSite=Lax`;
  return { "set-cookie": `session=${claim}.${signature(claim)}; ${attributes}` };
}

function userOf({ cookie = "" }) {
  const [, user, expiresMs, signed] =
    /(?:^|; )session=([a-z0-9-]+)\.(\d+)\.([0-9a-f]{64})(?:;|$)/.exec(cookie) ?? [];
  const isSigned = signed && areEqual(signed, signature(`${user}.${expiresMs}`));
  need(isSigned && Date.now() < Number(expiresMs), 403, "log in first");
  return user;
}

// Shops. A request touches only the shop in its path, because the others may be in other groups.

function findShop(name) {
  const shop = load("shops", name);
  need(shop, 404, "there is no such shop");
  return shop;
}

function openShop(name, owner) {
  need(!load("shops", name), 409, "the name is taken");
  const shop = { owner, items: [] };
  save("shops", name, shop);
  return [201, shop];
}

function addItem(name, user, { item }) {
  const shop = findShop(name);
  need(shop.owner === user, 403, "the shop has another owner");
  need(typeof item === "string", 400, "the item is missing");
  shop.items.push(item);
  save("shops", name, shop);
  return [201, shop];
}

function route({ method, url, headers }, body) {
  const [path] = url.split("?");
  const [, name, rest] = /^\/shops\/([^/]+)(.*)$/.exec(path) ?? [];
  switch (`${method} ${name ? `/shops/NAME${rest}` : path}`) {
    case "POST /signup": return signUp(body);
    case "POST /login": return logIn(body);
    case "PUT /shops/NAME": return openShop(name, userOf(headers));
    case "POST /shops/NAME/items": return addItem(name, userOf(headers), body);
    case "GET /shops/NAME": return [200, { ...findShop(name), version: VERSION }];
    default: throw new HttpError(404, "there is no such page");
  }
}

createServer(async (request, response) => {
  const body = (await json(request).catch(() => null)) ?? {};
  const reply = (status, value, headers) => response
    .writeHead(status, { "content-type": "application/json", ...headers })
    .end(`${JSON.stringify(value)}\n`);
  try {
    reply(...route(request, body));
  } catch (error) {
    if (!(error instanceof HttpError)) throw error;
    reply(error.status, { error: error.message });
  }
}).listen(process.env.PORT, "127.0.0.1");

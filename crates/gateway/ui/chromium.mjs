// Controls a page in headless Chromium over its debugging pipe, for tests.

import { spawn, spawnSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const NAMES = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/** The timeout for a page to show something, and for the browser to exit. */
const WAIT_MS_MAX = 120_000;

/** Returns $QUORATE_CHROMIUM or an installed browser, or undefined if there is none. */
export function findBrowser() {
  const names = process.env.QUORATE_CHROMIUM ? [process.env.QUORATE_CHROMIUM] : NAMES;
  return names.find((name) => spawnSync(name, ["--version"], { timeout: 20_000 }).status === 0);
}

/** Opens a page, and returns { run, until, screenshot, dark, visit, saveTo, close }. */
export async function openPage(browser, url, { width = 1100, height = 1400 } = {}) {
  const folder = mkdtempSync(join(tmpdir(), "quorate-browser-"));
  const child = spawn(browser, [
    "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run",
    "--hide-scrollbars", `--user-data-dir=${folder}`, "--remote-debugging-pipe", "about:blank",
  ], { stdio: ["ignore", "ignore", "pipe", "pipe", "pipe"] });
  const send = connect(child);
  const close = makeClose(child, send, folder);
  const { targetInfos } = await send("Target.getTargets");
  const { targetId } = targetInfos.find(({ type }) => type === "page");
  const { sessionId } = await send("Target.attachToTarget", { targetId, flatten: true });
  const sendToPage = (method, params) => send(method, params, sessionId);
  await sendToPage("Page.enable");
  const size = { width, height, deviceScaleFactor: 1, mobile: false };
  await sendToPage("Emulation.setDeviceMetricsOverride", size);
  await sendToPage("Page.navigate", { url });

  /** Evaluates and awaits an expression in the page. */
  const run = async (expression) => {
    const reply = await sendToPage("Runtime.evaluate", {
      expression, awaitPromise: true, returnByValue: true,
    });
    if (reply.exceptionDetails) {
      const { exception, text } = reply.exceptionDetails;
      throw new Error(`${expression}: ${exception?.description ?? text}`);
    }
    return reply.result.value;
  };
  /** Waits until an expression holds. */
  const until = async (expression) => {
    for (let waited = 0; waited < WAIT_MS_MAX; waited += 100) {
      const value = await run(expression).catch(() => undefined);
      if (value) return value;
      await sleep(100);
    }
    throw new Error(`timed out after ${WAIT_MS_MAX / 1000} s: ${expression}`);
  };
  const dark = (isDark) => sendToPage("Emulation.setEmulatedMedia", {
    features: [{ name: "prefers-color-scheme", value: isDark ? "dark" : "light" }],
  });
  /** Captures the whole page as a PNG. */
  const screenshot = async () => {
    const { data } = await sendToPage("Page.captureScreenshot", { captureBeyondViewport: true });
    return Buffer.from(data, "base64");
  };
  await until('location.href !== "about:blank" && document.readyState === "complete"');
  /** Loads another page. */
  const visit = async (next) => {
    await run("window.isOld = true");
    await sendToPage("Page.navigate", { url: next });
    await until('!window.isOld && document.readyState === "complete"');
  };
  /** Lets downloads go into a folder. */
  const saveTo = (downloadPath) =>
    send("Browser.setDownloadBehavior", { behavior: "allow", downloadPath });
  return { run, until, screenshot, dark, visit, saveTo, close };
}

/** Returns a function that sends a command. Messages are NUL-terminated JSON on fds 3 and 4. */
function connect(child) {
  const [, , , input, output] = child.stdio;
  const pending = new Map();
  let [lastId, rest] = [0, ""];
  output.setEncoding("utf8");
  output.on("data", (text) => {
    const messages = (rest + text).split("\0");
    rest = messages.pop();
    for (const { id, result, error } of messages.map((message) => JSON.parse(message))) {
      const { resolve, reject } = pending.get(id) ?? {};
      pending.delete(id);
      if (error) reject?.(new Error(error.message));
      else resolve?.(result);
    }
  });
  child.once("exit", () => pending.forEach(({ reject }) => reject(new Error("the browser quit"))));
  input.on("error", () => {});
  output.on("error", () => {});
  return (method, params = {}, sessionId = undefined) =>
    new Promise((resolve, reject) => {
      lastId += 1;
      pending.set(lastId, { resolve, reject });
      input.write(`${JSON.stringify({ id: lastId, method, params, sessionId })}\0`);
    });
}

/** Returns a function that stops the browser and removes its folder. */
function makeClose(child, send, folder) {
  // The browser's other processes outlive it and write to the folder. They share its standard
  // error, so "close" fires when the last of them has exited.
  const ended = new Promise((resolve) => child.once("close", resolve));
  child.stderr.resume();
  return async () => {
    send("Browser.close").catch(() => {});
    await Promise.race([ended, sleep(WAIT_MS_MAX, undefined, { ref: false })]);
    child.kill("SIGKILL");
    child.stdio.forEach((pipe) => pipe?.destroy());
    // Unlike `rmSync`, this lists the folder again for each retry.
    await rm(folder, { recursive: true, force: true, maxRetries: 10 });
  };
}

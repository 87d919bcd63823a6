// Gives up an attempt because another sequencer leads, by the Rust client's rules.
//
// A paused sequencer accepts connections and then hangs. So while an attempt is slow, the client
// asks the other usable servers for their status, and gives up the attempt if one of them leads. A
// status has no proof, so each server's claim ends at most one attempt per request.

import { accept, problemOf } from "./accept.mjs";
import { NoResponse, ask, resource, sleep } from "./transport.mjs";

/** @import { Sending } from "../types/internal.mjs" */

const ASK_AFTER_MS = 1000;
const ASK_PAUSE_MS = 250;
const STATUS_TIMEOUT_MS = 1000;
const STATUS_BYTES_MAX = 1 << 16;

/**
 * Returns a function that makes one attempt, and gives it up if another server claims to lead.
 *
 * @param {string[]} servers The servers whose claim can end an attempt.
 * @param {Set<string>} usable
 * @returns {typeof accept}
 */
export function makeWatchedAccept(servers, usable) {
  const candidates = new Set(servers);
  return async (sending, attempt, isKeyGenerated) => {
    const others = [...usable].filter((it) => it !== attempt.server && candidates.has(it));
    if (others.length === 0) return await accept(sending, attempt, isKeyGenerated);
    sending.signal?.throwIfAborted();
    const abort = new AbortController();
    const stop = () => abort.abort(sending.signal?.reason);
    sending.signal?.addEventListener("abort", stop);
    const watched = { ...sending, signal: abort.signal };
    waitForLeader(watched, others).then((leader) => {
      candidates.delete(leader);
      const message = `${attempt.server} did not respond, and ${leader} says that it leads`;
      abort.abort(new NoResponse("timed-out", message));
    }, () => {}); // It rejects only after the attempt has ended.
    try {
      return await accept(watched, attempt, isKeyGenerated);
    } catch (error) {
      // An interrupted fetch of a linked proof must not count as a permanent failure.
      abort.signal.throwIfAborted();
      throw error;
    } finally {
      sending.signal?.removeEventListener("abort", stop);
      abort.abort();
    }
  };
}

/**
 * Returns the first server that claims to lead, unless the signal aborts first.
 *
 * @param {Sending} sending
 * @param {string[]} servers
 */
async function waitForLeader(sending, servers) {
  const limits = { attemptMs: STATUS_TIMEOUT_MS, bytesMax: STATUS_BYTES_MAX };
  for (let pause = ASK_AFTER_MS; ; pause = ASK_PAUSE_MS) {
    await sleep(pause, sending.signal);
    for (const server of servers) {
      const asking = { ...sending, ...limits, deadline: performance.now() + STATUS_TIMEOUT_MS };
      const attempt = { server, request: resource("status"), rivals: 0 };
      const page = await ask(asking, attempt).catch(() => undefined);
      if (page?.status === 200 && problemOf(page.body).role === "leading") return server;
    }
  }
}

// Fails to compile if a project cannot use the installed package's types.

import { NotVerified, Refused, createFetch, sentence, verdictOf } from "quorate-client";
import type { VerifiedResponse } from "quorate-client";

const key = await crypto.subtle.generateKey("Ed25519", false, ["sign", "verify"]);
const verifying = createFetch({ policy: new Uint8Array(), gateways: ["http://127.0.0.1"], key });
export const dropIn: typeof fetch = verifying;
export const chain: string = (await verifying.policy()).chainText;

try {
  const response: VerifiedResponse = await verifying("/kv/tea", { method: "PUT", body: "oolong" });
  const verdict = verdictOf(response.clone());
  console.log(sentence(verdict), verdict.verified ? verdict.signers : verdict.sequencer);
  if (verdict.verified) await verifying("/kv/tea", { read: `after=${verdict.index}` });
  if ("read" in verdict) console.log(verdict.site);
  // @ts-expect-error A promise has no signers, so the caller must check `verified` first.
  console.log(verdict.signers);
} catch (error) {
  if (error instanceof Refused) console.log(error.status, error.retryAfter);
  if (error instanceof NotVerified) console.log(error.code, error.idempotencyKey);
}

for await (const state of verifying.watch("/kv/tea", { signal: AbortSignal.abort(), timeout: 5 })) {
  console.log(state.gateway, await state.text());
}

// @ts-expect-error A watcher only reads.
verifying.watch("/kv/tea", { method: "PUT" });
// @ts-expect-error The policy is required.
createFetch({});
// @ts-expect-error There are only two things to wait for.
createFetch({ policy: "", wait: "later" });

// The package's interface. types/index.d.mts documents it.

export { isPolicyBehind, verifyCall } from "./call.mjs";
export { createFetch } from "./drop-in.mjs";
export { fetchFinal, fetchForced, fetchVerified, send } from "./fetch.mjs";
export { loadPolicy } from "./files.mjs";
export { sentence, verifyRead } from "./read.mjs";
export { verifyReceipt } from "./receipt.mjs";
export { verdictOf } from "./response.mjs";
export { NoResponse, Refused, Unsendable } from "./transport.mjs";
export {
  NotVerified, parsePolicy, parseRequest, parseResponse, verify, verifyCheckpoint,
} from "./verify.mjs";

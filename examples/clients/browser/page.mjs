// Fetches a resource from a gateway and shows it only if its proof is valid.

import { connect, moment, pastedPolicy, show } from "../../../crates/gateway/ui/checker.mjs";
import { NotVerified, sentence } from "../javascript/verify.mjs";
import { Refused, fetchVerified } from "../javascript/fetch.mjs";

const fetcher = document.getElementById("fetcher");
const output = fetcher.querySelector("output");
const body = document.getElementById("body");

fetcher.addEventListener("submit", async (event) => {
  event.preventDefault();
  const { policy, url } = Object.fromEntries(new FormData(fetcher));
  body.textContent = "";
  try {
    const { verdict, response } = await fetchVerified(url, { policy: pastedPolicy(policy) });
    const details = [["status", response.status], ["agreed at", moment(verdict.time)]];
    show(output, { good: true, text: sentence(verdict), details });
    body.textContent = new TextDecoder().decode(response.body);
  } catch (error) {
    show(output, { good: false, ...describeError(error) });
  }
});

function describeError(error) {
  if (error instanceof NotVerified) {
    return { text: `not verified: ${error.message}`, details: [["code", error.code]] };
  }
  if (error instanceof Refused) {
    return { text: `refused: ${error.message}`, details: [["code", error.code]] };
  }
  // Browsers hide the cause: the gateway is unreachable, or does not allow this page's origin.
  return { text: `no response: ${error.message}`, details: [] };
}

connect(document.getElementById("checker"));

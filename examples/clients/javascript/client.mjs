// node client.mjs --policy policy.txt [-X METHOD] [-H 'name: value'].. [-d DATA] URL
//
// Prints the body of a verified response to stdout, and the verdict to stderr. The exit code is
// 1 for a refusal or no response, 2 for a usage error, and 3 if verification fails. The
// verdict `soft` is only a sequencer's promise; `--wait final` waits for the quorum's proof.

import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { NotVerified, parsePolicy } from "./verify.mjs";
import { Refused, send } from "./fetch.mjs";
import { sentence } from "./receipt.mjs";

const USAGE = "usage: client.mjs --policy FILE [-X METHOD] [-H 'NAME: VALUE'].. [-d DATA] " +
  "[--also URL].. [--wait soft|final] [--max-age SECONDS] [--max-time SECONDS] URL";

function parseOptions() {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      "policy": { type: "string" },
      "request": { type: "string", short: "X" },
      "header": { type: "string", short: "H", multiple: true, default: [] },
      "data": { type: "string", short: "d" },
      "also": { type: "string", multiple: true, default: [] },
      "wait": { type: "string", default: "soft" },
      "max-age": { type: "string" },
      "max-time": { type: "string" },
    },
  });
  const seconds = (name) => (values[name] === undefined ? undefined : Number(values[name]));
  const [maxAge, maxTime] = [seconds("max-age"), seconds("max-time")];
  const isValid = ![maxAge, maxTime].includes(NaN) && ["soft", "final"].includes(values.wait);
  if (positionals.length !== 1 || !values.policy || !isValid) throw new Error(USAGE);
  const fields = values.header.map((line) => {
    const [, name, value] = /^([^:]+):(.*)$/.exec(line) ?? [];
    if (name === undefined) throw new Error(`not a header: ${line}`);
    return [name, value.trim()];
  });
  return {
    url: new URL(positionals[0]),
    policy: readFileSync(values.policy),
    method: values.request ?? (values.data === undefined ? "GET" : "POST"),
    body: values.data,
    fields,
    also: values.also.map((url) => new URL(url)),
    wait: values.wait,
    maxAge,
    maxTime,
  };
}

async function main() {
  let options;
  try {
    options = parseOptions();
  } catch (error) {
    console.error(error.message);
    return 2;
  }
  try {
    const policy = await parsePolicy(options.policy);
    const { verdict, response } = await send(options.url, { ...options, policy });
    process.stdout.write(response.body);
    console.error(sentence(verdict));
    return 0;
  } catch (error) {
    if (error instanceof NotVerified) {
      console.error(`not verified[${error.code}]: ${error.message}`);
      return 3;
    }
    if (error instanceof Refused) {
      console.error(`refused[${error.code}]: ${error.status}, ${error.message}`);
    } else {
      console.error(`no response: ${error.cause?.message || error.message}`);
    }
    return 1;
  }
}

process.exitCode = await main();

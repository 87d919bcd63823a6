// node client.mjs --policy policy.txt [-X METHOD] [-H 'name: value'].. [-d DATA] URL
//
// Prints the body of a verified response to stdout, and the verdict to stderr. The exit code is
// 1 for a refusal or no response, 2 for a usage error, and 3 if verification fails.

import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { NotVerified, parsePolicy, sentence } from "./verify.mjs";
import { Refused, fetchVerified } from "./fetch.mjs";

const USAGE = "usage: client.mjs --policy FILE [-X METHOD] [-H 'NAME: VALUE'].. [-d DATA] " +
  "[--max-age SECONDS] URL";

function parseOptions() {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      "policy": { type: "string" },
      "request": { type: "string", short: "X" },
      "header": { type: "string", short: "H", multiple: true, default: [] },
      "data": { type: "string", short: "d" },
      "max-age": { type: "string" },
    },
  });
  const maxAge = values["max-age"] === undefined ? undefined : Number(values["max-age"]);
  if (positionals.length !== 1 || !values.policy || Number.isNaN(maxAge)) throw new Error(USAGE);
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
    maxAge,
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
    const { verdict, response } = await fetchVerified(options.url, { ...options, policy });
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

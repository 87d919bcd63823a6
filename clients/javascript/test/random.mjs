// Seeded random changes of files, for property tests.

import { createHash } from "node:crypto";

/** Returns a function that gives the same numbers below a bound in every run. */
export function seeded(seed) {
  let count = 0;
  return (bound) =>
    createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32BE() % bound;
}

/** Replaces a few bytes with random ones, a delimiter, another part of the file, or nothing. */
export function mutate(file, below) {
  const [at, from] = [below(file.length), below(file.length)];
  const inserted = [[below(256)], [Buffer.from("\r\n :,0")[below(6)]], [],
    file.subarray(from, from + below(80))][below(4)];
  return Uint8Array.from([...file.subarray(0, at), ...inserted, ...file.subarray(at + below(4))]);
}

// The types that the modules share, and that are not part of the package's interface.

import type { Fields, Policy, SentRequest } from "./index.mjs";

export type Done = Promise<void>;
export type Wrong = (code: string, message: string) => never;
export type Coverage = { request: string[]; response: string[] };
export type Entry = { index: bigint; epoch: bigint; time: bigint; state: string; digest: string };
export type Inclusion = { index: bigint; size: bigint; path: Uint8Array[] };
export type Key = { name: string; id: string; kind: number; key: Uint8Array };

/** A witness or a group of a policy. */
export type Part = { depth: number } & ({ key: Key } | { threshold: number; members: Part[] });

/** A log head with its signature lines, which are not checked yet. */
export interface Head {
  origin: string;
  size: bigint;
  root: string;
  head: string;
  signatures: { name: string; id: string; bytes: Uint8Array }[];
}

/** What the earlier lines of a policy have used. */
export interface Seen {
  keys: Set<string>;
  cosigners: Set<string>;
  members: Set<string>;
  lines: Record<string, number>;
}

export type Signer = { privateKey: CryptoKey; keyId: string };

/** A request before the client has added its own headers. */
export type Call = { method: string; url: URL; fields: Fields; body: Uint8Array };

/** What all attempts of one request share. `deadline` is a time of `performance.now()`. */
export interface Sending {
  policy: Policy;
  fetch: typeof fetch;
  signal: AbortSignal | undefined;
  deadline: number;
  attemptMs: number;
  bytesMax: number;
  acceptsReceipts: boolean;
}

/** One request to one server. `rivals` is the number of other servers that need time too. */
export type Attempt = { server: string; request: SentRequest; rivals: number };

// The types that the modules share, and that are not part of the package's interface.

import type { Failure, Fields, Policy, SendOptions, SentRequest } from "./index.mjs";
import type { Gateways } from "../src/drop-in.mjs";
import type { KnownPolicies } from "../src/epochs.mjs";
import type { Outcome } from "../src/outcome.mjs";
import type { parsePolicy } from "../src/verify.mjs";

export type Parsed = Awaited<ReturnType<typeof parsePolicy>>;
export type Fault = Failure["error"];
export type Done = Promise<void>;
export type Wrong = (code: string, message: string) => never;
export type Coverage = { request: string[]; response: string[] };
export type Entry = { index: bigint; epoch: bigint; time: bigint; state: string; digest: string };
export type Inclusion = { index: bigint; size: bigint; path: Uint8Array[] };
export type Key = { name: string; id: string; kind: number; key: Uint8Array };

/** A witness or a group of a policy. */
export type Part = { depth: number } & ({ key: Key } | { threshold: number; members: Part[] });

/** Says where a request names its tenant: in `header`, or else in its path after `prefix`. */
export interface TenantRule {
  prefix: string;
  header: string | undefined;
  /** On these routes, a request without a tenant has the empty tenant. */
  shared: string[];
}

/** A log head with its signature lines, which are not checked yet. */
export interface Head {
  origin: string;
  size: bigint;
  root: string;
  head: string;
  signatures: { name: string; id: string; bytes: Uint8Array }[];
}

/** Shows that the epoch of `previous` ended at this head, and that `policy` follows. */
export interface EpochProof {
  size: bigint;
  root: string;
  /** The time of the epoch's last entry, in Unix milliseconds. */
  time: bigint;
  previous: Parsed;
  /** At a split, each half has an `EpochProof` of its own. */
  policy: Parsed;
  /** Its lines in a chain. */
  text: string;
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
export interface Call {
  method: string;
  url: URL;
  fields: Fields;
  body: Uint8Array;
  /** Whether the client chooses the key, or chose the one that a redirect's key derives from. */
  isKeyGenerated: boolean;
  /** The caller's own request, if this one follows a redirect. */
  first?: Call;
}

/** How recent the response to a request must be. */
export interface Freshness {
  /** Without a kind, the request is ordered. */
  read?: "current" | "after";
  /** The lowest entry that may answer, even if the request is ordered. */
  floor: bigint;
}

/** How the executed request may differ from the one that was sent. */
export interface Tolerance {
  isIncidental(name: string): boolean;
  acceptFirstAnswer: boolean;
  pageOrigin: string | undefined;
}

/** What a call adds to the caller's options. */
interface Context {
  outcome: Outcome;
  known?: KnownPolicies;
  /** More options for the platform's `fetch`. */
  init?: object;
  /** Receives the servers that later calls should ask last. */
  demote?(servers: string[]): void;
}

export type Settings = SendOptions & Context;

/** A call of the drop-in `fetch` whose arguments have been checked. */
export interface Opened {
  request: Request;
  call: Call;
  servers: Gateways;
  signer: Signer | undefined;
  settings: Settings & { policy: Policy; known: KnownPolicies };
}

/** What all attempts of one request share. `deadline` is a time of `performance.now()`. */
export interface Sending extends Context {
  policy: Policy;
  known: KnownPolicies;
  fetch: typeof fetch;
  signal: AbortSignal | undefined;
  deadline: number;
  attemptMs: number;
  hedgeMs: number;
  onProgress?(): void;
  bytesMax: number;
  acceptsReceipts: boolean;
  tolerance: Tolerance;
}

/** One request to one server. */
export interface Attempt {
  server: string;
  request: SentRequest;
  /** The number of other servers that need time too. */
  rivals: number;
  /** The attempt ends by this time, even if the call has more. */
  deadline?: number;
}

/** Creates a `fetch` that resolves only after it has verified the response. */
export function createFetch(options: FetchOptions): FollowingFetch;

export interface FollowingFetch extends VerifyingFetch {
  /** Returns the newest proven policy. Save its `chainText`: an old file trusts removed keys. */
  policy(): Promise<PolicyChain>;
  /**
   * Yields the verified response to a GET, and another whenever its status or body changes. After
   * an abort, it throws the signal's reason.
   */
  watch(
    input: string | URL | Request, init?: WatchInit,
  ): AsyncGenerator<VerifiedResponse, void, undefined>;
}

/** The options of `watch`. All times are in seconds. */
export interface WatchInit extends Omit<RequestInit, "body" | "method" | "redirect"> {
  /** The time between two `current` reads, each at the next gateway. The default is 25. */
  timeout?: number;
  /** The shortest time between two reads. The default is 1. */
  interval?: number;
}

export interface VerifyingFetch {
  (
    input: string | URL | Request, init?: RequestInit & { read?: ReadKind },
  ): Promise<VerifiedResponse>;
}

/** `"current"` is as new as an ordered request. `"after=N"` is the answer at entry N or later. */
export type ReadKind = "current" | `after=${Count}`;

/** The limits of a request, and the platform's part in it. All times are in seconds. */
export interface Limits {
  /** The timeout of all attempts together. The default is 25, plus 4 per MiB of the request. */
  maxTime?: number;
  /** The timeout of one attempt, to which each MiB adds 2. The default is 15. */
  attemptTime?: number;
  /**
   * How long an attempt may stall before the next gateway is asked too. The default is 1, or 4 with
   * layer 2. Each MiB of the request adds 2.
   */
  hedgeAfter?: number;
  /** Node's dispatcher for each attempt, unless a call has its own. */
  dispatcher?: object;
  /** The maximum size of a body, in bytes. The default is 33 MiB. */
  maxBytes?: number;
  /** The function that sends each attempt. The default is the platform's `fetch`. */
  fetch?: typeof fetch;
}

/** How the executed request may differ from the one that was sent. */
export interface ToleranceOptions {
  /** More request headers that may be added, dropped or changed. `*` matches any text. */
  incidental?: readonly string[];
  /** Whether a retry under your own `Idempotency-Key` may change its credentials. */
  acceptFirstAnswer?: boolean;
}

export interface FetchOptions extends Limits, ToleranceOptions {
  /** The service's `policy.txt` or policy chain, from a source that you trust. */
  policy: PolicyInput;
  /** The URLs of gateways or sequencers, the nearest first. The default is each request's own. */
  gateways?: readonly (string | URL)[];
  /** The key that signs every request. */
  key?: KeyInput;
  /** With layer 2, `"soft"` also accepts a sequencer's promise. The default is `"final"`. */
  wait?: "soft" | "final";
  /** Asks for GET and HEAD without ordering. A call's own `read` overrides it. */
  read?: ReadKind;
  /** The maximum age of a response. It matters only if you reuse an `Idempotency-Key`. */
  maxAge?: number;
}

/** A response that has only the headers that its proof covers, and the proof's own. */
export interface VerifiedResponse extends Response {
  readonly verdict: FetchVerdict;
  /** The gateway or sequencer that responded. */
  readonly gateway: string;
  /** The attempts that failed before this one. */
  readonly failures: readonly Failure[];
  /** Waits until a quorum has signed this response, and returns the verdict. */
  final(options?: { signal?: AbortSignal }): Promise<FetchVerdict & { verified: true }>;
  clone(): VerifiedResponse;
}

/** Returns the verdict of a response that passed through a library. Throws if it has none. */
export function verdictOf(response: Response): FetchVerdict;

/** Formats a verdict as the line that `quorate verify` prints. */
export function sentence(verdict: Verdict): string;

/** A number, or a BigInt above 2^53 - 1. */
export type Count = number | bigint;

/** A log head that a quorum has signed. */
export interface Checkpoint {
  signers: number;
  replicas: number;
  /** The signers' names, in the policy's order. */
  names: string[];
  size: Count;
  root: string;
  /** The log's origin. With groups, it ends in the group's name. */
  origin: string;
  /** The signers' epoch has ended, so a saved proof is only as safe as their old keys. */
  ended: boolean;
}

interface Signed {
  /** Whether the request had an idempotency key, which rules out an older response. */
  fresh: boolean;
  /** Whether the policy's keys are for development, and protect nothing. */
  development: boolean;
  /** The time that the quorum agreed on, or that the sequencer signed, in Unix milliseconds. */
  time: Count;
  epoch: Count;
}

/** A quorum signed this exchange. */
export interface Proof extends Signed, Checkpoint {
  verified: true;
  index: Count;
  state: string;
}

/** Replicas answered after entry `index`. `size` and `root` describe their batch, not a log. */
export interface ReadProof extends Proof {
  read: "current" | "after";
  /** With sites, the one that proves an `after` read. */
  site: string | undefined;
}

/** A quorum signed the batch of layer 2 that has this exchange at position `place`. */
export interface Final extends Signed, Checkpoint {
  verified: true;
  index: Count;
  place: Count;
}

/** Only sequencers signed this exchange. It is a promise, and can become void. */
export interface Soft extends Signed {
  verified: false;
  receipt: string;
  sequencer: string;
  /** It is undefined if the leader signed alone. */
  standby: string | undefined;
  place: Count;
  finalBy: Count;
  synced: boolean;
  /** A signer was removed, so a saved promise is only as safe as its old key. */
  ended: boolean;
}

export type Verdict = Proof | ReadProof | Final | Soft;

export type FetchVerdict = Verdict & {
  /**
   * The request headers that the service received, and that a browser, a proxy or the gateway may
   * have written: incidental ones, a page's `Origin`, and `Prefer`.
   */
  unchecked: string[];
};

/** A parsed policy, or a bundle of the policies of a service's groups. */
export interface Policy {
  readonly text: string;
  /** A bundle's origin has no group. */
  readonly origin: string;
  /** The group that the origin names, such as `g10`. */
  readonly group?: string | undefined;
  /** The policies in a bundle, each with its own epoch. Any other policy is its own only part. */
  readonly parts?: readonly Policy[];
  /** The service's name. */
  readonly authority: string;
  readonly development: boolean;
  /** A bundle has no epoch, nor has a policy of a later release. */
  readonly epoch?: Count | undefined;
  readonly chainText?: string;
}

/**
 * The newest policy of a chain, which is a bundle after a split. A plain policy counts as a chain
 * without proofs.
 */
export interface PolicyChain extends Policy {
  /** The whole chain, in the form that `quorate policy chain` prints. */
  readonly chainText: string;
}

export type PolicyInput = string | Uint8Array | Policy;

/** Parses a policy file. It accepts a byte-order mark, CRLF and UTF-16, as editors write them. */
export function loadPolicy(file: PolicyInput): Promise<PolicyChain>;

/** Parses the exact text of a policy or policy chain. */
export function parsePolicy(text: string | Uint8Array): Promise<PolicyChain>;

/** A `CryptoKey`. Projects without the DOM's types lack that name. */
export interface WebCryptoKey {
  readonly type: string;
  readonly extractable: boolean;
  readonly algorithm: { name: string };
}

/** A file from `quorate keygen`, an Ed25519 key pair, or an extractable private key. */
export type KeyInput =
  | string
  | Uint8Array
  | WebCryptoKey
  | { privateKey: WebCryptoKey; publicKey: WebCryptoKey };

/** A failed attempt. */
export interface Failure {
  gateway: string;
  error: NotVerified | Refused | NoResponse;
}

/** What the error of a call has. */
interface Attempted {
  /** The stable code, for `quorate explain`. */
  code: string;
  /** Every attempt, in order. */
  failures?: Failure[];
  /** It is false if the call sent nothing to any server. */
  mayHaveExecuted?: boolean;
  /** Repeat the request with this key, so that it is executed at most once. */
  idempotencyKey?: string;
}

/** A response has no valid proof, or the policy is invalid. */
export class NotVerified extends Error {
  constructor(code: string, message: string);
}
export interface NotVerified extends Attempted {}

/** A gateway, a sequencer or a proxy refused the request. Nothing proves that it had no effect. */
export class Refused extends Error {
  constructor(status: number, code: string, detail: string, retryAfter?: number);
  status: number;
  /** The number of seconds to wait before a retry. */
  retryAfter: number;
}
export interface Refused extends Attempted {}

/** No complete response arrived. Like every network error of `fetch`, it is a `TypeError`. */
export class NoResponse extends TypeError {
  constructor(code: string, message: string, cause?: unknown);
}
export interface NoResponse extends Attempted {}

/** The request, the key or a gateway's URL is invalid. */
export class Unsendable extends TypeError {
  constructor(code: string, message: string, cause?: unknown);
}
export interface Unsendable extends Attempted {}

export type Fields = [name: string, value: string][];

export interface SentRequest {
  method: string;
  path: string;
  /** It starts with `?`, and is just `?` if there is no query. */
  query: string;
  fields: Fields;
  body: Uint8Array;
}

/** A response as it arrived. `fields` also has headers that no proof covers. */
export interface ReceivedResponse {
  status: number;
  fields: Fields;
  body: Uint8Array;
}

/** An exchange to verify. Bytes are the files of `quorate curl --save`. */
export interface Inputs {
  policy: PolicyInput;
  request: SentRequest | Uint8Array;
  response: ReceivedResponse | Uint8Array;
}

/** Checks that a quorum answered this request with this response. It uses no network. */
export function verify(inputs: Inputs): Promise<Proof>;
/** Checks a read proof of the kind that the request asks for. It uses no network. */
export function verifyRead(inputs: Inputs): Promise<ReadProof>;
/** Checks a sequencer's final receipt, or else its soft receipt. It uses no network. */
export function verifyReceipt(inputs: Inputs): Promise<Final | Soft>;
/** Checks a signed log head. Under a bundle, the head's origin selects the group. */
export function verifyCheckpoint(
  inputs: { policy: PolicyInput; checkpoint: string },
): Promise<Checkpoint>;
/** Parses `request.http`. */
export function parseRequest(file: Uint8Array): SentRequest;
/** Parses `response.http`, which is the response to a request with this method. */
export function parseResponse(file: Uint8Array, method: string): ReceivedResponse;

/** A call that a Quorate service has made to you. */
export interface CallInputs {
  /** The caller's policy. Of a chain, only the newest policies count. */
  policy: PolicyInput;
  /** The request as it arrived, with its path still encoded. Bytes are a saved request. */
  call: SentRequest | Uint8Array;
  /** Your own URL, as the caller's destination names it. Never take it from the request. */
  to: string;
  /** The time in Unix milliseconds. The default is the clock. */
  now?: number;
}

/** A call that a quorum of the calling service has certified. */
export interface ProvenCall {
  /** The origin of the caller's log. With groups, it ends in the group's name. */
  origin: string;
  /** The caller's name for the destination. */
  destination: string;
  /** Execute each origin's ID only once. */
  id: string;
  /** The proven headers. The sending replica alone has chosen all others. */
  fields: Fields;
  /** The verdict on the fetch. */
  verdict: Proof;
  /** Resolves to whether the certifying group owns this decoded tenant. */
  owns(tenant: string): Promise<boolean>;
}

/** Checks that the policy's service has made this call to `to`, at most 5 minutes before `now`. */
export function verifyCall(inputs: CallInputs): Promise<ProvenCall>;
/** Whether a refused call claims a later epoch than the policy's. Answer such a call with 503. */
export function isPolicyBehind(inputs: Pick<CallInputs, "policy" | "call">): Promise<boolean>;

/** A request and its response, as the verifier saw them. */
export interface Exchange {
  verdict: FetchVerdict;
  request: SentRequest;
  response: ReceivedResponse;
  /** The server that responded comes first. */
  servers: string[];
  /** The path of the response, if the replicas have only queued the request. */
  forced: string | undefined;
  /** The lowest entry that the caller accepts. `fetchFinal` checks it too. */
  floor?: number | bigint;
  /** The newest proven policy. Give it to the next call, so that removed keys stop counting. */
  policy?: PolicyChain;
  failures: Failure[];
}

export interface WaitOptions extends Limits, ToleranceOptions {
  policy: PolicyInput;
  signal?: AbortSignal;
}

export interface SendOptions extends WaitOptions, Pick<FetchOptions, "key" | "maxAge" | "read"> {
  method?: string;
  fields?: Fields;
  body?: string | Uint8Array;
  /** The service's other gateways or sequencers. */
  also?: readonly (string | URL)[];
  /** The default is `"soft"`. */
  wait?: "soft" | "final";
}

/** Sends a request as `quorate curl` does. With layer 2, the result may be only a promise. */
export function send(url: string | URL, options: SendOptions): Promise<Exchange>;
/** Like `send`, but never accepts a promise. */
export function fetchVerified(url: string | URL, options: SendOptions): Promise<Exchange>;
/** Waits for the final receipt of a promise. */
export function fetchFinal(exchange: Exchange, options: WaitOptions): Promise<Exchange>;
/** Waits for the proven response to a forced request. */
export function fetchForced(exchange: Exchange, options: WaitOptions): Promise<Exchange>;

// Without this line, a declaration file also exports its private interfaces.
export {};

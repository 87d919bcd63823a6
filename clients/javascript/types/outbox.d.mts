// The types of `quorate-client/outbox`. They need `@types/node`.

import type { IncomingMessage, ServerResponse } from "node:http";

export interface Result {
  /** `single`, `confirmed`, `proven`, `mixed`, or `expired` with the status 0. */
  vouched: string;
  responses: { status: number; body: string | null }[];
}

export type HeaderMap = Record<string, string>;

export interface CallOptions {
  /** It fixes the ID, and works only once. */
  key?: string;
  /** It is 23 hours by default. `null` retries without end. */
  deadlineMs?: number | null;
  contentType?: string;
  headers?: HeaderMap;
  /** These statuses are results too. */
  final?: number[];
  /** These statuses are never results. It needs a deadline. */
  retry?: number[];
  /** The `Idempotency-Key` is sent in quotes. */
  quoteKey?: boolean;
}

/** Returns further headers for one attempt. It must change nothing. */
export type OnFetch = (id: string, body: Buffer, context: any) => HeaderMap | Promise<HeaderMap>;

export interface OutboxOptions {
  /** It is 4,000 by default. Keep it below the cluster's call timeout. */
  windowMs?: number;
  /** The keys are destinations. */
  onFetch?: Record<string, OnFetch>;
}

/** Save it as JSON with the rest of your state. */
export interface Saved {
  calls: unknown[];
  jobs: unknown[];
}

/** A call with this destination and key waits, or has ended. */
export class KeyUsed extends Error {}

export class Outbox {
  /** A handler that throws runs again later. Its calls and jobs are removed, but it must throw
   * before it changes your own state. */
  constructor(
    onResult: Record<string, (context: any, result: Result) => unknown>,
    onTimer: (context: any) => unknown,
    saved?: Saved,
    options?: OutboxOptions,
  );
  /** Queues a call like `POST /charges`, and returns its ID. The body becomes JSON, unless it is
   * undefined, bytes, or a string with a `contentType`. */
  call(
    destination: string, line: string, body: unknown, context: unknown, options?: CallOptions,
  ): string;
  /** Runs `onTimer(context)` at that time in Unix milliseconds, or later. */
  at(due: number, context: unknown): void;
  /** Returns whether it has answered the request. Call it before any login or CSRF check. */
  serve(request: IncomingMessage, response: ServerResponse): Promise<boolean>;
  toJSON(): Saved;
}

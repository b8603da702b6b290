import type { Client } from "../client.js";
import { QuorateError } from "../errors.js";
import { Feature } from "../feature.js";
import { describe, isOutage } from "../problems.js";
import { sleep } from "../time.js";
import type { Request } from "../transport.js";
import type { Stored } from "../values.js";
import { BackPressure, throwIfNoSpace } from "../workflow/back-pressure.js";
import { JournalCache } from "../workflow/cache.js";
import { BlobUnavailable } from "../workflow/deferrals.js";
import { CancelPoller } from "./cancel-poller.js";
import { LiveReports } from "./live-reports.js";
import type { Agent } from "./protocol.js";
import { Reports } from "./reports.js";
import type { Stalls } from "./stalls.js";

const RETRY_PAUSE_MS = 250;
// Answers that a blob is unavailable before its task is deferred. The first node may be cut off.
const OUTAGE_TRIES = 2;
// The delay of such a task: about the time that a server takes to restart.
const OUTAGE_DELAY_MS = 5_000;

/** A worker's requests to the cluster, and its warnings about them. */
export class Link {
  readonly journals = new JournalCache();
  readonly backPressure = new BackPressure();
  readonly reports: Reports;
  readonly live: LiveReports;
  readonly cancels: CancelPoller;
  /** A cluster below feature level 26 refuses notes in journals. */
  readonly notes = new Feature();

  constructor(
    readonly client: Client,
    readonly stalls: Stalls,
    private readonly logger: { warn(message: string): void },
    agent: () => Agent | undefined = () => undefined,
  ) {
    this.reports = new Reports(client.http, agent);
    this.live = new LiveReports(client.http);
    this.cancels = new CancelPoller(client.http);
  }

  /** Posts a request whose response is JSON. */
  ask<T>(path: string, body: object, more: Partial<Request>): Promise<T> {
    return this.client.http.json<T>({ method: "POST", path, ...more }, body);
  }

  /** Posts a request whose response is empty. */
  tell(path: string, body: object, more: Partial<Request>): Promise<void> {
    return this.client.http.command({ method: "POST", path, ...more }, body);
  }

  store(data: Uint8Array, more?: Partial<Request>): Promise<Stored> {
    return this.client.store(data, more).catch(throwSizeLimitAsFinal);
  }

  /** Like `store`, but makes a blob of a value of any size. */
  storeBlob(data: Uint8Array, more?: Partial<Request>): Promise<Stored> {
    return this.client.store(data, more, false).catch(throwSizeLimitAsFinal);
  }

  /** Like `persist`, but throws `NoSpace` for a value that a replay would produce again. */
  upload(
    action: string,
    signal: AbortSignal,
    put: (more?: Partial<Request>) => Promise<Stored>,
    isReplayable = false,
  ): Promise<Stored> {
    if (!isReplayable) return this.persist(action, signal, put);

    const tryPut = () => put({ throwsBusy: true }).catch(throwIfNoSpace);
    return this.backPressure.briefly(signal, () => this.persist(action, signal, tryPut));
  }

  /** Fetches a value that a task needs, or throws `BlobUnavailable`. */
  loadOrDefer(payload: Stored): Promise<Uint8Array> {
    return this.client.load(payload, { outagesMax: OUTAGE_TRIES }).catch((error: unknown) => {
      if (!isOutage(error)) throw error;
      throw new BlobUnavailable(OUTAGE_DELAY_MS, `waiting for a blob: ${error.message}`);
    });
  }

  /** Repeats a request until it succeeds or is finally rejected. */
  async persist<T>(action: string, signal: AbortSignal, request: () => Promise<T>): Promise<T> {
    for (;;) {
      signal.throwIfAborted();
      const started = performance.now();
      try {
        return await request();
      } catch (error) {
        signal.throwIfAborted();
        if (isFinal(error)) throw error;
        if (!this.stalls.since(started)) this.warn(`cannot ${action} yet: ${describe(error)}`);
        await sleep(RETRY_PAUSE_MS, signal);
      }
    }
  }

  warn(message: string): void {
    try {
      this.logger.warn(`quorate: ${message}`);
    } catch {
      // A broken logger must not cost a result.
    }
  }
}

/** Whether a node has rejected the request for good, or this process a node's certificate. */
export function isFinal(error: unknown): boolean {
  return !(error instanceof QuorateError && (error.transient || error.isBrokenHandshake));
}

/** Makes a proxy's size limit final, because it would otherwise hold the task for ever. */
export function throwSizeLimitAsFinal(error: unknown): never {
  const isTooLarge = error instanceof QuorateError && error.status === 413;
  throw isTooLarge ? new QuorateError(error.message, "too-large", 413) : error;
}

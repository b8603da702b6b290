import type { Client } from "../client.js";
import { type Log, persist } from "../persist.js";
import type { Request } from "../transport.js";
import { Engine } from "../workflow/engine.js";
import { FailureLog } from "./failure-log.js";
import { HttpHost } from "./http-host.js";
import { LiveReports } from "./live-reports.js";
import type { Agent } from "./protocol.js";
import { Reports } from "./reports.js";
import type { Stalls } from "./stalls.js";

/** A worker's requests to the cluster, and its warnings about them. */
export class Link implements Log {
  readonly reports: Reports;
  readonly live: LiveReports;
  readonly engine: Engine;
  readonly failures = new FailureLog((message) => this.warn(message));

  constructor(
    readonly client: Client,
    readonly stalls: Stalls,
    private readonly logger: { warn(message: string): void },
    agent: () => Agent | undefined = () => undefined,
    /** A sandbox has one attempt, whose lease its node renews. It may use only that task's routes. */
    readonly isSandboxed = false,
  ) {
    this.reports = new Reports(client.http, agent, !isSandboxed);
    this.live = new LiveReports(client.http, !isSandboxed);
    this.engine = new Engine(new HttpHost(client, this.reports, this.live), this);
  }

  /** Posts a request whose response is JSON. */
  ask<T>(path: string, body: object, more: Partial<Request>): Promise<T> {
    return this.client.http.json<T>({ method: "POST", path, ...more }, body);
  }

  /** Posts a request whose response is empty. */
  tell(path: string, body: object, more: Partial<Request>): Promise<void> {
    return this.client.http.command({ method: "POST", path, ...more }, body);
  }

  /** Repeats a request until it succeeds or is finally rejected. */
  persist<T>(action: string, signal: AbortSignal, request: () => Promise<T>): Promise<T> {
    return persist(this, action, signal, request);
  }

  hasStalledSince(time: number): boolean {
    return this.stalls.since(time);
  }

  warn(message: string): void {
    try {
      this.logger.warn(`quorate: ${message}`);
    } catch {
      // A broken logger must not cost a result.
    }
  }
}

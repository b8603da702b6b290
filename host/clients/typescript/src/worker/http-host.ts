/** Sends the replay engine's requests to the cluster's HTTP API. */

import type { Client } from "../client.js";
import { throwSizeLimitAsFinal } from "../persist.js";
import { isOutage } from "../problems.js";
import { readState, sessionPath } from "../session/requests.js";
import type { Shape } from "../shape.js";
import type { Stored } from "../values.js";
import { readJournal } from "../workflow-requests.js";
import { BlobUnavailable } from "../workflow/deferrals.js";
import type { EventBatch, HeldLease, Host, JournalPage, JournalWrite } from "../workflow/host.js";
import type { Published, StateQuery, StoreOptions, Written } from "../workflow/host.js";
import { CancelPoller } from "./cancel-poller.js";
import type { LiveReports } from "./live-reports.js";
import { RENEWED, timeForEvents } from "./protocol.js";
import type { Reports } from "./reports.js";

// Answers that a blob is unavailable before its task is deferred. The first node may be cut off.
const OUTAGE_TRIES = 2;
// The delay of such a task: about the time that a server takes to restart.
const OUTAGE_DELAY_MS = 5_000;

const PUBLISHED: Shape = { next: "number", stored_outside_steps: "number" };

export class HttpHost implements Host {
  readonly #cancels: CancelPoller;

  constructor(
    private readonly client: Client,
    private readonly reports: Reports,
    private readonly live: LiveReports,
  ) {
    this.#cancels = new CancelPoller(client.http);
  }

  readJournal({ task }: HeldLease, after: number, signal: AbortSignal): Promise<JournalPage> {
    return readJournal(this.client.http, task, after, signal);
  }

  writeJournal(lease: HeldLease, write: JournalWrite, signal: AbortSignal): Promise<Written> {
    const body = { token: lease.token, ...write };
    return this.reports.write(lease.task, body, signal);
  }

  readState(
    { task, token, turn, isCheck }: HeldLease,
    query: StateQuery,
    signal: AbortSignal,
  ): Promise<Map<string, Stored>> {
    const { http } = this.client;

    // A checked replay has no lease, but its turn is the session's current one.
    if (isCheck && turn) {
      const path = sessionPath(turn.capability, turn.session);
      return readState(http, path, http.scope({ ...query }), signal);
    }
    return readState(http, `/v1/tasks/${task}`, { token, ...query }, signal);
  }

  publishEvents(lease: HeldLease, batch: EventBatch, signal: AbortSignal): Promise<Published> {
    const time = timeForEvents(batch.events?.length ?? 0, this.client.http.timeoutMs);
    const request = { shape: PUBLISHED, signal, toLeader: true, untraced: true, ...time };
    return this.live.send(lease.task, "events", { token: lease.token, ...batch }, request);
  }

  storeValue(data: Uint8Array, { asBlob, throwsBusy }: StoreOptions): Promise<Stored> {
    return this.client.store(data, { throwsBusy }, !asBlob).catch(throwSizeLimitAsFinal);
  }

  loadValue(stored: Stored): Promise<Uint8Array> {
    return this.client.load(stored, { outagesMax: OUTAGE_TRIES }).catch((error: unknown) => {
      if (!isOutage(error)) throw error;
      throw new BlobUnavailable(OUTAGE_DELAY_MS, `waiting for a blob: ${error.message}`);
    });
  }

  async checkLease({ task, token }: HeldLease, signal: AbortSignal): Promise<void> {
    const request = { method: "POST", path: `/v1/tasks/${task}/renew`, shape: RENEWED, signal };
    await this.client.http.json(request, { token });
  }

  watchForCancel({ task }: HeldLease, onCancelling: () => void): () => void {
    return this.#cancels.watch(task, onCancelling);
  }
}

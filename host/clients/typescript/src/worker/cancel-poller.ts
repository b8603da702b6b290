/** Learns which tasks are being cancelled, with one request for all that need to know at once. */

import { bindContexts } from "../async-context.js";
import { sleep } from "../time.js";
import type { Transport } from "../transport.js";

const POLL_MS = 250;
// The next poll repeats the question, so a silent node must not delay it for long.
const TIMEOUT_MS = 2_000;
// The API's limit on a request.
const IDS_MAX = 1_024;

interface Watch {
  task: string;
  onCancelling(): void;
}

export class CancelPoller {
  // One for each running interruptible step.
  readonly #watches = new Set<Watch>();
  #isPolling = false;

  constructor(private readonly http: Transport) {}

  /** Calls `onCancelling` after each poll that names the task, until the result is called. */
  watch(task: string, onCancelling: () => void): () => void {
    // The loop runs in the asynchronous context of whichever job has started it.
    const watch = { task, onCancelling: bindContexts(onCancelling) };
    this.#watches.add(watch);
    if (!this.#isPolling) void this.#pollWhileWatched();
    return () => void this.#watches.delete(watch);
  }

  async #pollWhileWatched(): Promise<void> {
    this.#isPolling = true;
    await sleep(POLL_MS);
    while (this.#watches.size > 0) await Promise.all([this.#poll(), sleep(POLL_MS)]);
    this.#isPolling = false;
  }

  async #poll(): Promise<void> {
    const tasks = [...new Set([...this.#watches].map(({ task }) => task))];
    for (let start = 0; start < tasks.length; start += IDS_MAX) {
      const cancelling = new Set(await this.#ask(tasks.slice(start, start + IDS_MAX)));
      for (const { task, onCancelling } of this.#watches) {
        if (cancelling.has(task)) onCancelling();
      }
    }
  }

  async #ask(ids: string[]): Promise<string[]> {
    try {
      const answer = await this.http.json<{ ids: string[] }>(
        {
          method: "POST",
          path: "/v1/tasks:cancelling",
          shape: { ids: ["string"] },
          timeoutMs: TIMEOUT_MS,
          untraced: true,
        },
        { ids },
      );
      return answer.ids;
    } catch {
      // At worst, a step runs to its end, and the write of its result reveals the cancel.
      return [];
    }
  }
}

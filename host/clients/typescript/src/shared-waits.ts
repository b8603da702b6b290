/**
 * Waits for any number of tasks on a few connections.
 *
 * An open request cannot take further tasks. So there are several lanes, each with one request, and
 * the first free lane takes all waits that have none. The last lanes have ever shorter requests, so
 * one is always about to be free. A lane whose request expires also takes over the waits of the
 * lanes after it, so long waits gather in one long request.
 *
 * A proxy that buffers a response holds back each task's event until the request ends. A node starts
 * its response with a comment, so the lack of that comment reveals the proxy. Requests for several
 * tasks are then kept short.
 */

import { QuorateError } from "./errors.js";
import { copyOf, fromProblem, type Problem } from "./problems.js";
import type { Shape } from "./shape.js";
import { BufferedError, type Transport } from "./transport.js";
import type { Task } from "./values.js";
import { type Wait, WaitGroup, type WaitOutcome } from "./wait-group.js";

const LANE_WAITS_MS = [...Array<number>(8).fill(30_000), 8_000, 2_000, 500, 120, 30, 10];
// The API's limit on a request. Further tasks go to the next lane.
const IDS_MAX = 10_000;
// A repeated request is short, because a proxy may hold back the response until it is complete.
const REPEAT_WAIT_MS = 1_000;
// The time after the headers by which a node's first comment is due.
const GREETING_MS = 500;
// The time for which a proxy that buffers may hold back one task's event for the other tasks.
const BUFFERED_WAIT_MS = 250;
// A request for one task ends with that task, so it only has to end before it counts as silent.
const BUFFERED_LONE_WAIT_MS = 20_000;
// The time after a buffered response until a long request is tried again.
const BUFFERED_PERIOD_MS = 60_000;
const RETRY_PAUSE_MS = 100;
// The time that a response gets to end after its last event, before its connection is closed.
const STREAM_END_MS = 50;

export const TASK: Shape = { id: "string", state: "string" };
const EVENTS: Record<string, Shape> = {
  task: { id: "string", task: TASK },
  failed: { id: "string", problem: { type: "string" } },
};

export class SharedWaits {
  readonly #lanes: (WaitGroup | undefined)[] = [];
  readonly #unsent = new WaitGroup();
  readonly #paused = new WaitGroup();
  // Until then, a proxy is expected to buffer the responses.
  #bufferedUntil = 0;
  #dispatch?: NodeJS.Immediate;
  #retry?: NodeJS.Timeout;

  constructor(private readonly http: Transport) {}

  /** Returns the task once it has ended. The id must be in its canonical form. */
  async wait(id: string, signal: AbortSignal): Promise<Task> {
    signal.throwIfAborted();
    const outcome = await new Promise<WaitOutcome>((resolve) => {
      const abort = () => wait.settle({ error: signal.reason });
      const wait: Wait = {
        id,
        settle(outcome) {
          signal.removeEventListener("abort", abort);
          wait.group?.remove(wait);
          resolve(outcome);
        },
      };
      signal.addEventListener("abort", abort);
      this.#unsent.take([wait]);
      this.#dispatchSoon();
    });

    if ("error" in outcome) throw outcome.error;
    return outcome.task;
  }

  /** The waits of one iteration of the event loop share a request. */
  #dispatchSoon(): void {
    if (this.#dispatch) return;
    this.#dispatch = setImmediate(() => {
      this.#dispatch = undefined;
      for (const [lane, waitMs] of LANE_WAITS_MS.entries()) {
        if (this.#unsent.size > 0 && !this.#lanes[lane]) void this.#runLane(lane, waitMs);
      }
    });
  }

  async #runLane(lane: number, waitMs: number): Promise<void> {
    const abandoned = new AbortController();
    let timer: NodeJS.Timeout | undefined;
    // A response that ends by itself leaves its connection for the next request.
    const group = new WaitGroup(() => (timer = setTimeout(() => abandoned.abort(), STREAM_END_MS)));
    group.take(this.#unsent.waits(this.#unsent.ids().slice(0, IDS_MAX)));
    this.#lanes[lane] = group;

    try {
      const started = performance.now();
      await this.#request(group, waitMs, abandoned.signal);

      // A node that is shutting down may end every request at once.
      const isEarly = performance.now() - started < Math.min(waitMs / 2, RETRY_PAUSE_MS);
      if (isEarly) group.waits().forEach((wait) => this.#retryElsewhere(wait));
      else if (group.size > 0) this.#onExpired(lane, group);
    } catch (error) {
      if (error instanceof BufferedError) {
        this.#bufferedUntil = performance.now() + BUFFERED_PERIOD_MS;
        this.#unsent.take(group.waits());
      } else {
        for (const wait of group.waits()) {
          wait.settle({ error: error instanceof QuorateError ? copyOf(error) : error });
        }
      }
    } finally {
      clearTimeout(timer);
      this.#lanes[lane] = undefined;
      this.#dispatchSoon();
    }
  }

  async #request(group: WaitGroup, laneMs: number, signal: AbortSignal): Promise<void> {
    const isBuffered = performance.now() < this.#bufferedUntil;
    // A request costs its node in proportion to its tasks.
    const sharedMs = Math.max(BUFFERED_WAIT_MS, Math.floor(group.size / 2));
    const bufferedMs = group.size === 1 ? BUFFERED_LONE_WAIT_MS : sharedMs;
    const waitMs = isBuffered ? Math.min(laneMs, bufferedMs) : laneMs;
    const greetingMs = isBuffered ? undefined : GREETING_MS;

    const body = (isRepeat: boolean) => ({
      ids: group.ids(),
      wait_ms: isRepeat ? Math.min(waitMs, REPEAT_WAIT_MS) : waitMs,
    });
    const options = { shapes: EVENTS, signal, body, greetingMs, isFinite: true, untraced: true };

    for await (const { name, data } of this.http.events("/v1/tasks:wait", {}, options)) {
      if (name === "task") {
        const { id, task } = data as { id: string; task: Task };
        for (const [index, wait] of group.waits([id]).entries()) {
          wait.settle({ task: index === 0 ? task : structuredClone(task) });
        }
      } else if (name === "failed") {
        const { id, problem } = data as { id: string; problem: Problem };
        for (const wait of group.waits([id])) this.#onReadFailed(wait, fromProblem(problem));
      }
    }
  }

  #onExpired(lane: number, group: WaitGroup): void {
    const waits = group.waits();
    for (const wait of waits) wait.failingSince = undefined;
    this.#unsent.take(waits);

    for (const later of this.#lanes.slice(lane + 1)) {
      if (later && this.#unsent.size + later.size <= IDS_MAX) this.#unsent.take(later.waits());
    }
  }

  #onReadFailed(wait: Wait, error: QuorateError): void {
    wait.failingSince ??= performance.now();
    const hasTime = performance.now() - wait.failingSince < this.http.timeoutMs;
    if (error.transient && hasTime) this.#retryElsewhere(wait);
    else wait.settle({ error });
  }

  #retryElsewhere(wait: Wait): void {
    this.#paused.take([wait]);
    if (this.#retry) return;

    this.#retry = setTimeout(() => {
      this.#retry = undefined;
      this.http.nodes.preferNext();
      this.#unsent.take(this.#paused.waits());
      this.#dispatchSoon();
    }, RETRY_PAUSE_MS);
  }
}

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
import { Feature } from "./feature.js";
import { copyOf, fromProblem, isTransient, type Problem } from "./problems.js";
import type { Shape } from "./shape.js";
import { BufferedError, STREAM_END_MS, type Transport } from "./transport.js";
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
const RETRY_PAUSE_MS = 100;
// One malformed id would fail the request of all others.
const TASK_ID = /^t[\da-f]{16}$/;

export const TASK: Shape = { id: "string", state: "string" };
const EVENTS: Record<string, Shape> = {
  task: { id: "string", task: TASK },
  failed: { id: "string", problem: { type: "string" } },
};

export class SharedWaits {
  readonly #route = new Feature();
  // Unusable for a while after a proxy has buffered a response.
  readonly #streaming = new Feature();
  readonly #lanes: (WaitGroup | undefined)[] = [];
  readonly #unsent = new WaitGroup();
  readonly #paused = new WaitGroup();
  #dispatch?: NodeJS.Immediate;
  #retry?: NodeJS.Timeout;

  constructor(private readonly http: Transport) {}

  accepts(id: string): boolean {
    return this.#route.isUsable && TASK_ID.test(id);
  }

  /** Returns the task once it has ended, or `undefined` if the node refuses shared waits. */
  async wait(id: string, signal: AbortSignal): Promise<Task | undefined> {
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

    if (outcome && "error" in outcome) throw outcome.error;
    return outcome?.task;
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
        this.#streaming.onRefused();
        this.#unsent.take(group.waits());
      } else if (group.size > 0) {
        this.#onRequestFailed(group, error);
      }
    } finally {
      clearTimeout(timer);
      this.#lanes[lane] = undefined;
      this.#dispatchSoon();
    }
  }

  async #request(group: WaitGroup, laneMs: number, signal: AbortSignal): Promise<void> {
    const isBuffered = !this.#streaming.isUsable;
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

  #onRequestFailed(group: WaitGroup, error: unknown): void {
    // A gateway that knows only the routes of an earlier release answers with its own page.
    const isBlocked = error instanceof QuorateError && [403, 404, 405].includes(error.status ?? 0);
    if (isTransient(error) && !isBlocked) {
      for (const wait of group.waits()) wait.settle({ error: copyOf(error) });
      return;
    }

    // If the cause is not the route, each caller gets the error from its own request.
    this.#route.onRefused();
    for (const wait of group.waits()) wait.settle(undefined);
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

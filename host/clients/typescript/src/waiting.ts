/** Waits for the end of a task, and follows its output until then. */

import { invalid, timeLimit } from "./checks.js";
import { OutputRestartedError, TaskFailedError, TimedOutError } from "./errors.js";
import { diagnose, FailureWatch } from "./failure-watch.js";
import type { FollowOptions, WaitOptions } from "./options.js";
import { checkMayAwait, isInTurn } from "./session/deadlock.js";
import type { Shape } from "./shape.js";
import { SharedWaits, TASK } from "./shared-waits.js";
import { withTimeLimit } from "./time.js";
import { type Query, segment, type Transport } from "./transport.js";
import { fromInline, hasText, type Inline, type OutputChunk, type Task } from "./values.js";

const CANONICAL_ID = /^t[\da-f]{16}$/;
const OUTPUT: Shape = { attempt: "number", offset: "number", chunk: {} };

function hasEnded(task: Task): boolean {
  return ["completed", "dead-letter", "cancelled"].includes(task.state);
}

export function taskFailed({ id, state, error }: Task): TaskFailedError {
  return new TaskFailedError(`task ${id} ended as ${state}${error ? `: ${error}` : ""}`, state);
}

function restarted(id: string, attempt: number): OutputRestartedError {
  return new OutputRestartedError(
    `the output of task ${id} started over in attempt ${attempt}; follow it again, or pass ` +
      "`restarts: true` and discard the earlier chunks at a chunk whose `offset` is 0",
    "conflict",
  );
}

/** One caller's wait for a task. */
interface Limit {
  signal: AbortSignal;
  /** Throws the error again. If it is this wait's timeout, it also says why the task goes on. */
  explain(error: unknown): Promise<never>;
  dispose(): void;
}

export class Waiter {
  readonly #shared: SharedWaits;
  readonly #failures: FailureWatch;

  constructor(private readonly http: Transport) {
    this.#shared = new SharedWaits(http);
    this.#failures = new FailureWatch(http);
  }

  /** `spentMs` is the part of the timeout that has passed already. */
  async wait(id: string, settings: WaitOptions, spentMs = 0): Promise<Task> {
    const limit = this.#limit(id, settings, spentMs);
    return this.#wait(id, limit.signal).finally(limit.dispose).catch(limit.explain);
  }

  #limit(id: string, settings: WaitOptions, spentMs = 0): Limit {
    const limitMs = timeLimit("timeoutMs", settings.timeoutMs) ?? Infinity;
    const message = `task ${id} has not ended after ${limitMs} ms`;
    let timeout: TimedOutError | undefined;
    const expired = () => (timeout = new TimedOutError(message, "timeout"));
    const time = withTimeLimit(settings.signal, Math.max(limitMs - spentMs, 0), expired);
    const stopWatching = this.#failures.watch(id);

    const explain = async (error: unknown) => {
      const trouble = timeout && error === timeout && (await diagnose(this.http, id));
      throw trouble ? new TimedOutError(`${message}; it ${trouble}`, "timeout") : error;
    };
    const dispose = () => {
      time.dispose();
      stopWatching();
    };
    return { signal: time.signal, explain, dispose };
  }

  async #wait(id: string, signal: AbortSignal): Promise<Task> {
    // A malformed id would fail a shared request, and another spelling would not match its answer.
    // In a turn, the check for a deadlock needs the unfinished task.
    if (CANONICAL_ID.test(id) && !isInTurn()) return this.#shared.wait(id, signal);

    const path = `/v1/tasks/${segment(id)}`;
    const task = await this.http.json<Task>({ method: "GET", path, signal, shape: TASK });
    if (hasEnded(task)) return task;

    checkMayAwait(this.http, task);
    return this.#shared.wait(task.id, signal);
  }

  async *follow(id: string, settings: FollowOptions): AsyncGenerator<OutputChunk, void> {
    const { restarts = false } = settings;
    if (typeof restarts !== "boolean") throw invalid("restarts", "a boolean", restarts);

    const path = `/v1/tasks/${segment(id)}/output`;
    const { signal, explain, dispose } = this.#limit(id, settings);
    const [position, shapes] = [{} as Query, { task: TASK, output: OUTPUT }];
    const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
    let readBytes = 0;
    try {
      for await (const event of this.http.events(path, position, { shapes, signal })) {
        if (event.name === "task" && hasEnded(event.data as Task)) {
          const task = event.data as Task;
          if (task.state !== "completed") throw taskFailed(task);

          // An attempt whose result is empty has sent no chunk that would reveal it.
          if (readBytes === 0 || !hasText(task.result, "")) return;
          if (!restarts) throw restarted(id, task.attempts);
          yield { data: new Uint8Array(), text: "", attempt: task.attempts, offset: 0 };
          return;
        }
        if (event.name !== "output") continue;

        const { attempt, offset, chunk } = event.data as OutputChunk & { chunk: Inline };
        const data = fromInline(chunk);
        if (offset < readBytes && !restarts) throw restarted(id, attempt);

        // A new attempt does not continue the character that the last one left unfinished.
        if (offset !== position.offset) decoder.decode();
        readBytes = offset + data.byteLength;
        Object.assign(position, { attempt, offset: readBytes });
        yield { data, text: decoder.decode(data, { stream: true }), attempt, offset };
      }
    } catch (error) {
      await explain(error);
    } finally {
      dispose();
    }
  }
}

/** Waits for the end of a task, and follows its output until then. */

import { looseTimeLimit } from "./checks.js";
import { TaskFailedError, TimedOutError } from "./errors.js";
import type { WaitOptions } from "./options.js";
import { checkMayAwait, isInTurn } from "./session/deadlock.js";
import type { Shape } from "./shape.js";
import { SharedWaits, TASK } from "./shared-waits.js";
import { sleep, withTimeLimit } from "./time.js";
import { type Query, segment, type Transport } from "./transport.js";
import { fromInline, type Inline, type OutputChunk, type Task } from "./values.js";

// A node without shared waits needs a connection for each watched task. Further waits poll.
const TASK_WATCHES_MAX = 32;

const OUTPUT: Shape = { attempt: "number", offset: "number", chunk: {} };

function hasEnded(task: Task): boolean {
  return ["completed", "dead-letter", "cancelled"].includes(task.state);
}

export function taskFailed({ id, state, error }: Task): TaskFailedError {
  return new TaskFailedError(`task ${id} ended as ${state}${error ? `: ${error}` : ""}`, state);
}

function limitOf(id: string, { timeoutMs, signal }: WaitOptions, spentMs = 0) {
  const limitMs = looseTimeLimit("timeoutMs", timeoutMs) ?? Infinity;
  const message = `task ${id} has not ended after ${limitMs} ms`;
  const expired = () => new TimedOutError(message, "timeout");
  return withTimeLimit(signal, Math.max(limitMs - spentMs, 0), expired);
}

export class Waiter {
  readonly #shared: SharedWaits;
  #watches = 0;

  constructor(private readonly http: Transport) {
    this.#shared = new SharedWaits(http);
  }

  /** `spentMs` is the part of the timeout that has passed already. */
  async wait(id: string, settings: WaitOptions, spentMs = 0): Promise<Task> {
    const limit = limitOf(id, settings, spentMs);
    return this.#wait(id, limit.signal).finally(limit.dispose);
  }

  async #wait(id: string, signal: AbortSignal): Promise<Task> {
    const path = `/v1/tasks/${segment(id)}`;
    // A shared wait does not show the unfinished task, which the check for a deadlock needs.
    let ended = isInTurn() ? await this.#poll(path, signal) : undefined;

    for (let pause = 200; !ended;) {
      if (this.#shared.accepts(id)) {
        ended = await this.#shared.wait(id, signal);
      } else if (this.#watches < TASK_WATCHES_MAX) {
        ended = await this.#watch(path, signal);
      } else {
        await sleep(pause, signal);
        pause = Math.min(pause * 2, 2_000);
        ended = await this.#poll(path, signal);
      }
    }
    return ended;
  }

  async #poll(path: string, signal: AbortSignal): Promise<Task | undefined> {
    const task = await this.http.json<Task>({ method: "GET", path, signal, shape: TASK });
    if (hasEnded(task)) return task;
    checkMayAwait(this.http, task);
    return undefined;
  }

  async #watch(path: string, signal: AbortSignal): Promise<Task> {
    this.#watches++;
    try {
      const isLast = ({ data }: { data: unknown }) => hasEnded(data as Task);
      const options = { shapes: { task: TASK }, signal, isLast };
      for (;;) {
        const events = this.http.events(`${path}/watch`, {}, options);
        for await (const { name, data } of events) {
          if (name !== "task") continue;
          if (hasEnded(data as Task)) return data as Task;
          checkMayAwait(this.http, data as Task);
        }
      }
    } finally {
      this.#watches--;
    }
  }

  async *follow(id: string, settings: WaitOptions): AsyncGenerator<OutputChunk, void> {
    const path = `/v1/tasks/${segment(id)}/output`;
    const { signal, dispose } = limitOf(id, settings);
    const [position, shapes] = [{} as Query, { task: TASK, output: OUTPUT }];
    const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
    try {
      for await (const event of this.http.events(path, position, { shapes, signal })) {
        if (event.name === "task" && hasEnded(event.data as Task)) {
          if ((event.data as Task).state === "completed") return;
          throw taskFailed(event.data as Task);
        }
        if (event.name !== "output") continue;
        const { attempt, offset, chunk } = event.data as OutputChunk & { chunk: Inline };
        const data = fromInline(chunk);
        // A new attempt does not continue the character that the last one left unfinished.
        if (offset !== position.offset) decoder.decode();
        Object.assign(position, { attempt, offset: offset + data.byteLength });
        yield { data, text: decoder.decode(data, { stream: true }), attempt, offset };
      }
    } finally {
      dispose();
    }
  }
}

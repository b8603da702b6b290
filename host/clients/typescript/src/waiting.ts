/** Waits for the end of a task, and follows its output until then. */

import { looseTimeLimit } from "./checks.js";
import { TaskFailedError, TimedOutError } from "./errors.js";
import type { WaitOptions } from "./options.js";
import { checkMayAwait } from "./session/deadlock.js";
import type { Shape } from "./shape.js";
import { sleep, withTimeLimit } from "./time.js";
import { type Query, segment, type Transport } from "./transport.js";
import { fromInline, type Inline, type OutputChunk, type Task } from "./values.js";

// Each watched task takes a connection and one of the node's streams. Further waits poll.
const TASK_WATCHES_MAX = 32;

export const TASK: Shape = { id: "string", state: "string" };
const OUTPUT: Shape = { attempt: "number", offset: "number", chunk: {} };

function hasEnded(task: Task): boolean {
  return ["completed", "dead-letter", "cancelled"].includes(task.state);
}

export function taskFailed({ id, state, error }: Task): TaskFailedError {
  return new TaskFailedError(`task ${id} ended as ${state}${error ? `: ${error}` : ""}`, state);
}

function limitOf(id: string, { timeoutMs, signal }: WaitOptions) {
  const message = `task ${id} has not ended after ${timeoutMs} ms`;
  const expired = () => new TimedOutError(message, "timeout");
  return withTimeLimit(signal, looseTimeLimit("timeoutMs", timeoutMs), expired);
}

export class Waiter {
  #watches = 0;

  constructor(private readonly http: Transport) {}

  async wait(id: string, settings: WaitOptions): Promise<Task> {
    const limit = limitOf(id, settings);
    return this.#wait(id, limit.signal).finally(limit.dispose);
  }

  async #wait(id: string, signal: AbortSignal): Promise<Task> {
    const path = `/v1/tasks/${segment(id)}`;
    for (let pause = 200; this.#watches >= TASK_WATCHES_MAX; pause = Math.min(pause * 2, 2_000)) {
      await sleep(pause, signal);
      const task = await this.http.json<Task>({ method: "GET", path, signal, shape: TASK });
      if (hasEnded(task)) return task;
      checkMayAwait(this.http, task);
    }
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

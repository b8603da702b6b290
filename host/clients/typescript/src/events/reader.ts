/** Reads the events of a task or a session. */

import { checkCount, invalid, noOtherOptions } from "../checks.js";
import type { SessionEventsOptions } from "../options.js";
import type { Shape } from "../shape.js";
import type { Query, Transport } from "../transport.js";
import { fromInline, type Inline, Payload, type TaskState } from "../values.js";

const SHAPES: Record<string, Shape> = {
  data: { offset: "number", data: {} },
  drop: { offset: "number" },
  end: { offset: "number", state: "string" },
};

interface EventRecord {
  offset: number;
  kind: TaskEvent["kind"];
  task?: string;
  data?: Inline;
  dropped?: [number, number][];
  state?: TaskState;
  error?: string;
}

/** An event of a task or a session. For the kind `data`, `json()` returns the emitted value. */
export class TaskEvent extends Payload {
  /** The position in the stream. Pass it as `after` to resume. */
  readonly offset: number;
  /** `data` was emitted, `drop` withdraws earlier events, and `end` says that a task has ended. */
  readonly kind: "data" | "drop" | "end";
  /** The task that emitted the event, or ended. */
  readonly task?: string;
  /** The first and the last offset of each range that a `drop` withdraws. */
  readonly dropped: readonly (readonly [number, number])[];
  /** The state in which the task ended, and for a dead letter the start of the reason. */
  readonly state?: TaskState;
  readonly error?: string;

  constructor(record: EventRecord) {
    super(record.data ? fromInline(record.data) : new Uint8Array());
    this.offset = record.offset;
    this.kind = record.kind;
    this.task = record.task;
    this.dropped = record.dropped ?? [];
    this.state = record.state;
    this.error = record.error;
  }

  /** Whether this event tells the reader to forget the one at `offset`. */
  drops(offset: number): boolean {
    return this.dropped.some(([first, last]) => first <= offset && offset <= last);
  }
}

/** @internal `path` is that of the task or the session. */
export async function* readEvents(
  http: Transport,
  owner: "task" | "session",
  path: string,
  options: SessionEventsOptions,
): AsyncGenerator<TaskEvent, void> {
  const { lastTurns, ...common } = options;
  const { after = 0, follow = true, signal, ...others } = owner === "session" ? common : options;
  noOtherOptions("events", others);
  if (!Number.isSafeInteger(after) || after < 0) throw invalid("after", "an offset or 0", after);
  checkCount("lastTurns", lastTurns);

  // Any offset overrides `last_turns`, even 0. So a reconnect resumes after the latest event.
  const startsAtTurn = lastTurns !== undefined && options.after === undefined;
  const start = startsAtTurn ? { last_turns: lastTurns } : { after };
  const query: Query = { ...(owner === "session" && http.scope()), ...start, follow };
  const settings = { shapes: SHAPES, signal, patient: follow, isFinite: !follow };
  try {
    for await (const { name, id, data } of http.events(`${path}/events`, query, settings)) {
      if (id) query.after = id;
      if (data) yield new TaskEvent(data as EventRecord);
      if (name === "end" && owner === "task") return;
    }
  } catch (error) {
    if (!signal?.aborted) throw error;
  }
}

import { duration, invalid } from "./checks.js";
import { identify } from "./copies.js";
import { Payload } from "./values.js";

// The API's limit on the delay of a job that is retried later.
const DELAY_MS_MAX = 30 * 24 * 3_600_000;

/** A handler's argument: the input of a task, call or broadcast, and facts about the attempt. */
export class Job extends Payload {
  declare readonly id: string;
  declare readonly capability: string;
  declare readonly contentType: string;
  /** The attempt number, from 1. */
  declare readonly attempt: number;
  declare readonly traceparent?: string;
  /** A task's fencing token. A call has none. */
  declare readonly token?: number;
  declare readonly labels: Record<string, string>;
  /** The task's fairness key, which its children inherit. A call has none. */
  declare readonly fairnessKey?: string;
  /** The swarm, if the job is a broadcast. */
  declare readonly swarm?: string;
  /** Aborts when the outcome is no longer wanted. */
  declare readonly signal: AbortSignal;
  /**
   * `progress(done, note?)` reports how much of a task is done: see {@link RunningJob.progress}.
   * Every job has this method. Its type is loose so that a test's object literal can leave it out.
   */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  declare readonly progress?: any;

  constructor(data: Uint8Array, facts: Omit<Job, keyof Payload>) {
    super(data);
    Object.assign(this, { progress: checkProgress }, facts);
  }
}

/** A {@link Job} as a worker passes it to a handler. */
export interface RunningJob extends Job {
  /**
   * Reports that the share `done` of a task, from 0 to 1, is finished. It never waits and never
   * fails for the network: the worker sends the latest value in the background, at most five times
   * a second. The note is cut to 256 bytes. A call's progress is ignored.
   */
  progress(done: number, note?: string): void;
}

/** @internal */
export function checkProgress(done: unknown, note: unknown = ""): void {
  if (!(typeof done === "number" && done >= 0 && done <= 1)) {
    throw invalid("done", "a number from 0 to 1", done);
  }
  if (typeof note !== "string") throw invalid("note", "a string", note);
}

/**
 * Returns bytes, text or a JSON value, or a promise of one. An exception fails the attempt.
 *
 * A generator, or a handler that returns an async iterable such as a stream, sends its output while
 * it runs. Each part is bytes, text or a JSON value, which becomes one line of JSON. A generator's
 * return value is the last part. The result is all parts together, up to 64 MiB.
 */
export type Handler = (job: Job) => unknown;

/**
 * Throw this in a handler to run the job again after `delayMs`, up to 30 days. It frees the slot,
 * uses none of the task's attempts and does not count against the worker. A deadline still binds.
 */
export class RetryLater extends Error {
  static {
    identify(this, "RetryLater");
  }

  override name = "RetryLater";
  readonly delayMs: number;

  constructor(
    delayMs: number,
    readonly reason = "",
  ) {
    const delay = duration("delayMs", delayMs) ?? Infinity;
    if (delay > DELAY_MS_MAX) throw invalid("delayMs", "at most 30 days in milliseconds", delayMs);
    if (typeof reason !== "string") throw invalid("reason", "a string", reason);
    super(reason || `retry after ${delay} ms`);
    this.delayMs = delay;
  }
}

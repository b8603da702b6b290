/** The workflow methods of a job, and the values and errors that they give. */

import { PermanentError } from "../errors.js";
import type { RunningJob } from "../job.js";
import type { SpawnOptions, StepOptions } from "../options.js";
import { Payload } from "../values.js";

/**
 * Durable steps and waits. Each has a name that is unique in the task, under which a later attempt
 * finds its outcome. A call has no journal, so there these methods throw.
 *
 * When the handler only waits, the task suspends: `job.signal` aborts, the pending promises never
 * settle, and the handler starts from the top once the wait is met.
 */
export interface Workflow {
  /**
   * Runs `body` unless the journal has its result, and returns that result as decoded from JSON.
   * Throws `StepFailedError` if `body` still throws after its retries.
   */
  step<T>(name: string, body: () => T, options?: StepOptions): Promise<Awaited<T>>;
  /** An idempotency key for the side effect of the step `name`. It is the same in every attempt. */
  key(name: string): string;
  /** Starts a child task with the next step or wait, or when the handler ends. */
  spawn(
    name: string,
    capability: string | readonly string[],
    input?: unknown,
    options?: SpawnOptions,
  ): Child;
  /** Waits until all children have ended. Throws `ChildFailedError` for the first failed one. */
  all(children: Iterable<Child>): Promise<ChildResult[]>;
  /** Like `all`, but returns failures as `Promise.allSettled` does. */
  allSettled(children: Iterable<Child>): Promise<PromiseSettledResult<ChildResult>[]>;
  /** Waits for the child that ends first, which is the same one in every attempt. */
  first(children: Iterable<Child>): Promise<ChildResult>;
  /** Waits for the value of `client.signal`. Returns `undefined` after the timeout. */
  waitForSignal(name: string): Promise<Payload>;
  waitForSignal(name: string, options: { timeoutMs?: number }): Promise<Payload | undefined>;
  /** Waits for `ms`, counted from the first attempt that gets here. */
  sleep(name: string, ms: number): Promise<void>;
  /** The result of a task that this one runs `after` in a graph. */
  result(name: string): Promise<Payload>;
}

/** A job with its workflow methods, as a worker passes it to a handler. */
export interface WorkflowJob extends RunningJob, Workflow {}

/** A child task. Await it, or pass it to `job.all` or `job.first`. */
export interface Child extends PromiseLike<ChildResult> {
  readonly name: string;
}

/** The result of the child task `id`, which was spawned as `name`. */
export class ChildResult extends Payload {
  constructor(
    data: Uint8Array,
    readonly name: string,
    readonly id: string,
  ) {
    super(data);
  }
}

/**
 * A step has failed. If the handler catches this and goes on, the failure is recorded, and later
 * attempts get it without a `cause`. Otherwise the attempt fails as it would for the `cause`.
 */
export class StepFailedError extends Error {
  override name = "StepFailedError";

  constructor(
    readonly step: string,
    readonly reason: string,
    options?: { cause: unknown },
  ) {
    super(`the step "${step}" failed: ${reason}`, options);
  }
}

/** The child task `id`, which was spawned as `child`, has ended without a result. */
export class ChildFailedError extends PermanentError {
  override name = "ChildFailedError";

  constructor(
    readonly child: string,
    readonly id: string,
    readonly reason: string,
  ) {
    super(`the child "${child}" (task ${id}) failed: ${reason}`);
  }
}

/** The task is being cancelled with a grace period. Compensate, and then throw this again. */
export class CancelledError extends PermanentError {
  override name = "CancelledError";
}

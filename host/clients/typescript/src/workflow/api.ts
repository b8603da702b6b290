/** The workflow methods of a job, and the values and errors that they give. */

import { identify } from "../copies.js";
import { PermanentError } from "../errors.js";
import type { RunningJob } from "../job.js";
import type { CodeOptions, SpawnOptions, StepOptions } from "../options.js";
import { withOrigin } from "../permanence.js";
import type { Schema } from "../schema.js";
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
   * Runs `body` unless the journal has its result, and returns an equal copy of that result, also of
   * a `Date` or a `Map`. An instance of a class with methods cannot be stored without a `schema`.
   * Throws `StepFailedError` if `body` still throws after its retries.
   */
  step<T>(name: string, body: () => T, options?: StepOptions): Promise<Awaited<T>>;
  /** An idempotency key for the side effect of the step `name`. It is the same in every attempt. */
  key(name: string): string;
  /**
   * Starts a child task with the next step or wait, or when the handler ends. If the handler returns
   * without having awaited a child that is not `detached`, the task waits for that child.
   */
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

/** A job with its basic workflow methods. */
export interface WorkflowJob extends RunningJob, Workflow {}

/** The options with which a step's function gets an `AbortSignal`. */
type Abortable = { timeoutMs: number } | { interruptible: true };

/** A job with all its workflow methods. */
export interface TaskJob extends WorkflowJob {
  /** Whether a cancel has interrupted the handler, so that it should only compensate. */
  readonly cancelling: boolean;
  /** The input, validated and converted. A mismatch is a `PermanentError` that names the field. */
  parse<T>(schema: Schema<T>): T;
  /**
   * Tells whether to run code that is newer than the task. It is false in the part of the run that
   * older code has already been through, and true from there on, also in a loop.
   */
  patched(name: string): Promise<boolean>;
  /**
   * Runs code that is not trusted, such as a model's, in a sandbox that has only its `tools`. Each tool
   * call is a step, and concurrent calls run in parallel. An error in the code, or a limit, is a part
   * of the result. The namespace needs `quorate agent install-runner`.
   */
  runCode(name: string, source: string, options: CodeOptions): Promise<CodeResult>;

  /** `schema` checks and converts the result. The fields that it does not know are kept. */
  step<T>(
    name: string,
    body: (signal: AbortSignal) => unknown,
    options: StepOptions & { schema: Schema<T> } & Abortable,
  ): Promise<T>;
  step<T>(
    name: string,
    body: () => unknown,
    options: StepOptions & { schema: Schema<T> },
  ): Promise<T>;
  step<T>(
    name: string,
    body: (signal: AbortSignal) => T,
    options: StepOptions & Abortable,
  ): Promise<Awaited<T>>;
  step<T>(name: string, body: () => T, options?: StepOptions): Promise<Awaited<T>>;

  /** Also takes a duration as the command line spells it, such as `"1h30m"`. */
  sleep(name: string, ms: number | string): Promise<void>;

  /**
   * `all`, `allSettled` and `first` take any mix of what `spawn`, `step`, `waitForSignal` and
   * `sleep` return.
   */
  all(children: Iterable<Child>): Promise<ChildResult[]>;
  all<T extends readonly PromiseLike<unknown>[] | []>(
    awaited: T,
  ): Promise<{ -readonly [K in keyof T]: Awaited<T[K]> }>;
  allSettled(children: Iterable<Child>): Promise<PromiseSettledResult<ChildResult>[]>;
  allSettled<T extends PromiseLike<unknown>>(
    awaited: Iterable<T>,
  ): Promise<PromiseSettledResult<Awaited<T>>[]>;
  first(children: Iterable<Child>): Promise<ChildResult>;
  first<T extends PromiseLike<unknown>>(awaited: Iterable<T>): Promise<Winner<Awaited<T>>>;
}

/** The outcome that came first in `job.first`. `value` is what awaiting it gives. */
export class Winner<T = unknown> extends Payload {
  constructor(
    data: Uint8Array,
    readonly name: string,
    readonly value: T,
  ) {
    super(data);
  }
}

/** The end of the code of `job.runCode`. After an `error`, the `value` is `null`. */
export interface CodeResult {
  value: unknown;
  printed: string;
  error?: CodeError;
}

/**
 * The exception or the limit that has stopped the code. `String(error)` is a text for its model.
 * `type` is `LimitError` for a limit, and `line` counts from 1.
 */
export class CodeError {
  constructor(
    readonly type: string,
    readonly message: string,
    readonly line?: number,
  ) {}

  toString(): string {
    const place = this.line === undefined ? "" : ` on line ${this.line}`;
    return this.message ? `${this.type}${place}: ${this.message}` : `${this.type}${place}`;
  }
}

/** The run of the task `id` would not continue faithfully. `reason` names the entries. */
export interface ReplayProblem {
  id: string;
  capability: string;
  reason: string;
}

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

  /** @internal Makes the result a `Winner` too. */
  get value(): this {
    return this;
  }
}

/**
 * A step has failed. If the handler lets this out, the attempt fails as it would for the `cause`.
 *
 * If the handler goes on instead, the failure is recorded. Later attempts get a copy of the `cause`
 * with its name, message and plain fields, which is no instance of the program's own classes.
 */
export class StepFailedError extends Error {
  static {
    identify(this, "StepFailedError");
  }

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
  static {
    identify(this, "ChildFailedError");
  }

  override name = "ChildFailedError";

  constructor(
    readonly child: string,
    readonly id: string,
    readonly reason: string,
  ) {
    super(`the child "${child}" (task ${id}) failed: ${reason}`);
    withOrigin("library", this);
  }
}

/** The task is being cancelled or stopped. Compensate, and throw this again. */
export class CancelledError extends PermanentError {
  static {
    identify(this, "CancelledError");
  }

  override name = "CancelledError";
  /**
   * The events of the interruptible steps that this branch was waiting for, in the order of its
   * wait. Every replay gets the same.
   */
  readonly events: unknown[];
  /** The names of the steps that have no result but may have had their effect, sorted. */
  readonly inDoubt: string[];

  constructor(
    message?: string,
    options?: { cause?: unknown; events?: unknown[]; inDoubt?: string[] },
  ) {
    super(message, options);
    this.events = options?.events ?? [];
    this.inDoubt = options?.inDoubt ?? [];
  }
}

/**
 * The steps and waits of one run of an agent. Suspended tasks depend on their names.
 *
 * The SDK gives a tool's exception to the model, and goes on. So the run keeps the first error of a
 * step or wait, begins nothing after it, and throws it whatever the SDK makes of it.
 */

import { createHash } from "node:crypto";

import type { StepOptions } from "../options.js";
import type { EmittingJob } from "../session/api.js";
import type { Payload } from "../values.js";
import { CancelledError } from "../workflow/api.js";

// With a digest, a name stays below the API's limit of 256 bytes.
const NAME_BYTES_MAX = 200;

/** The options of `runAgent`. */
export interface RunAgentOptions {
  /** The key of the session's state that holds the conversation: a list of each turn's messages. */
  history?: string;
  /** The model gets only this many earlier turns. The default is all. */
  historyTurns?: number;
  /** With `false`, only approvals and decisions are emitted, and the model need not stream. */
  events?: boolean;
  /** A tool call is denied if its approval takes longer. The default is no limit. */
  approvalTimeoutMs?: number;
  /** The options of each model request's step, which is interruptible by default. */
  modelStep?: StepOptions;
  /** The options of each tool call's step. */
  toolStep?: StepOptions;
}

// The number of runs that each attempt has started.
const runCounts = new WeakMap<object, number>();

export class AgentRun {
  readonly #prefix: string;
  readonly #uses = new Map<string, number>();
  // A run that begins after a cancel is part of the compensation.
  readonly #isCompensation: boolean;
  #failure?: { error: unknown };

  constructor(
    readonly job: EmittingJob,
    readonly options: Omit<RunAgentOptions, "history" | "historyTurns">,
  ) {
    const number = (runCounts.get(job) ?? 0) + 1;
    runCounts.set(job, number);

    this.#prefix = `${numbered("agent", number)}/`;
    this.#isCompensation = job.cancelling;
  }

  get hasEvents(): boolean {
    return this.options.events ?? true;
  }

  /** Returns a name that is new in this attempt. */
  name(label: string): string {
    const number = (this.#uses.get(label) ?? 0) + 1;
    this.#uses.set(label, number);

    const name = this.#prefix + numbered(label, number);
    return Buffer.byteLength(name) > NAME_BYTES_MAX ? this.#prefix + digest(name) : name;
  }

  /** Calls the SDK, and throws the error that it may have swallowed. */
  async guard<T>(generate: () => Promise<T>): Promise<T> {
    this.#failure = undefined;
    try {
      return await generate();
    } finally {
      this.check();
    }
  }

  check(): void {
    // The SDK also swallows the errors of callbacks, which may have used the job themselves.
    const isCancelled = this.job.cancelling && !this.#isCompensation;
    if (isCancelled && !(this.#failure?.error instanceof CancelledError)) {
      this.#failure = { error: new CancelledError("the agent was cancelled") };
    }

    if (this.#failure) throw this.#failure.error;
  }

  step<T>(name: string, body: (signal?: AbortSignal) => Promise<T>, options?: StepOptions) {
    return this.attempt<T>(() => this.job.step(name, body, options));
  }

  waitForSignal(name: string): Promise<Payload | undefined> {
    const timeoutMs = this.options.approvalTimeoutMs;
    return this.attempt(() => this.job.waitForSignal(name, { timeoutMs }));
  }

  /** Calls `action` unless the run has failed, and keeps its error. */
  async attempt<T>(action: () => Promise<T>): Promise<T> {
    this.check();
    try {
      return await action();
    } catch (error) {
      const isFirstCancel =
        error instanceof CancelledError && !(this.#failure?.error instanceof CancelledError);
      if (!this.#failure || isFirstCancel) this.#failure = { error };
      throw error;
    }
  }
}

export function digest(text: string): string {
  return createHash("sha256").update(text).digest("hex").slice(0, 24);
}

function numbered(label: string, number: number): string {
  return number === 1 ? label : `${label}~${number}`;
}

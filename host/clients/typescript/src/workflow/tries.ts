/** Calls the functions of steps when the core asks for a try, and reports how each ends. */

import type { TryOutcome } from "../core/messages.js";
import { TimedOutError } from "../errors.js";
import { Holder } from "../held.js";
import { encodeResult } from "../stored/results.js";
import { TIMER_MS_MAX } from "../time.js";
import { type EndSpan, inStepSpan } from "../trace.js";
import type { Attempt } from "../worker/attempt.js";
import { raisedByStep } from "../worker/failure.js";
import { runAs } from "../worker/strays.js";
import { withoutSecrets } from "./cause.js";
import type { Operation } from "./operation.js";
import type { StepPlan } from "./step.js";

/** One call of a step's function. */
export class Try {
  /** Whether the try has ended. Its function may still run, for example after a timeout. */
  isOver = false;
  /** The size of its events, which is limited. */
  eventBytes = 0;
  readonly locks = new Holder();
  readonly #plan: StepPlan;
  #limit?: AbortController;
  #endSpan?: EndSpan;

  constructor(
    private readonly attempt: Attempt,
    readonly operation: Operation,
    readonly id: number,
  ) {
    this.#plan = operation.request.plan as StepPlan;
  }

  get name(): string {
    return this.operation.name;
  }

  get isInterruptible(): boolean {
    return this.#plan.isInterruptible;
  }

  /** Returns the function's value, or a promise of it. */
  call(): unknown {
    const { timeoutMs, isInterruptible } = this.#plan;
    // Only a function that can be aborted gets a signal, since another may have an optional parameter.
    return timeoutMs === undefined && !isInterruptible ? this.#call() : this.#callWithSignal();
  }

  abort(reason: unknown): void {
    // What the function's abort listeners emit belongs to the try, and comes too late.
    this.isOver = true;
    this.#inside(() => this.#limit?.abort(reason));
  }

  /** A try without an outcome was aborted. */
  endSpan(outcome: TryOutcome = "cancelled"): void {
    if (outcome === "cancelled") this.#endSpan?.({ error: outcome });
    else this.#endSpan?.("failure" in outcome ? { error: outcome.failure.summary } : undefined);
  }

  /** Does not wait for a function that ignores its signal. */
  async #callWithSignal(): Promise<unknown> {
    const { signal } = (this.#limit = new AbortController());
    const aborted = new Promise((_, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason));
    });

    const { timeoutMs } = this.#plan;
    const onTimeout = () =>
      this.abort(new TimedOutError(`the step took longer than ${timeoutMs} ms`, "timeout"));
    const hasTimer = timeoutMs !== undefined;
    const timer = hasTimer ? setTimeout(onTimeout, Math.min(timeoutMs, TIMER_MS_MAX)) : undefined;

    try {
      return await Promise.race([aborted, this.#call(signal)]);
    } finally {
      clearTimeout(timer);
    }
  }

  #call(...signal: AbortSignal[]): unknown {
    const { body } = this.#plan;
    const start = (endSpan?: EndSpan) => {
      this.#endSpan = endSpan;
      return this.locks.run(() => body(...signal));
    };
    return this.#inside(() => inStepSpan(this.name, start));
  }

  #inside(action: () => unknown): unknown {
    return this.#plan.inContext(() => runAs(this.attempt, this, action));
  }
}

export class Tries {
  readonly #running = new Map<Operation, Try>();
  // Each is called after the end of any try, until it returns true.
  #watchers: (() => boolean)[] = [];

  constructor(private readonly attempt: Attempt) {}

  get areRunning(): boolean {
    return this.#running.size > 0;
  }

  /** Calls `action` once none of these steps is running, or by default no step at all. */
  afterEnd(operations: readonly Operation[] | undefined, action: () => void): void {
    const watcher = () => {
      const isRunning = operations?.some((it) => this.#running.has(it)) ?? this.areRunning;
      if (!isRunning) action();
      return !isRunning;
    };
    if (!watcher()) this.#watchers.push(watcher);
  }

  async start(operation: Operation, id: number): Promise<void> {
    const current = new Try(this.attempt, operation, id);
    operation.wasTried = true;
    this.#running.set(operation, current);

    let report: () => TryOutcome;
    try {
      const value = await current.call();
      report = () => this.#onReturned(current, value);
    } catch (error) {
      report = () => this.#onThrown(current, error);
    }

    if (this.#running.get(operation) === current) this.#end(current, report());
  }

  /** Ends a step's try without an outcome. */
  abort(operation: Operation, reason: unknown): void {
    const current = this.#running.get(operation);
    if (!current) return;

    current.abort(reason);
    this.#end(current);
  }

  abortInterruptible(reason: unknown): void {
    for (const { isInterruptible, operation } of this.#running.values()) {
      if (isInterruptible) this.abort(operation, reason);
    }
  }

  /** Stops waiting for a function that may never return. */
  giveUp(current: Try): void {
    if (this.#running.get(current.operation) === current) this.#end(current, "cancelled");
  }

  giveUpAll(): void {
    for (const current of this.#running.values()) this.giveUp(current);
  }

  #end(current: Try, outcome?: TryOutcome): void {
    const { port, isOpen } = this.attempt;
    current.isOver = true;
    current.endSpan(outcome);
    this.#running.delete(current.operation);
    if (outcome) port.send({ end_try: { step: current.operation.id, outcome } });

    if (this.#watchers.length > 0) this.#watchers = this.#watchers.filter((watcher) => !watcher());
    if (!isOpen) port.poke();
  }

  #onReturned({ operation, locks }: Try, value: unknown): TryOutcome {
    // The handler holds the locks that the step has not released.
    for (const lock of locks.locks) this.attempt.locks.locks.add(lock);

    try {
      operation.value = encodeResult(value, operation.request.plan?.schema);
    } catch (error) {
      return this.#inDoubt((error as Error).message);
    }

    const { data, types } = operation.value;
    return { result: { data: this.attempt.port.attach(data), types } };
  }

  #onThrown({ operation, locks }: Try, error: unknown): TryOutcome {
    if (locks.loss) return this.#inDoubt(`it is in doubt: ${locks.loss.message}`);

    operation.thrown = withoutSecrets(error);
    return { failure: raisedByStep(operation.thrown, error) };
  }

  /** The side effect may have happened, so the handler must not take this for a failed step. */
  #inDoubt(summary: string): TryOutcome {
    return { failure: { kind: "after_effect", summary } };
  }
}

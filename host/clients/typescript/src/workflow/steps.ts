/** Runs the functions of steps, with their timeouts and retries, and records their results. */

import { once } from "node:events";

import { PermanentError } from "../errors.js";
import type { Emitter, StepEvents } from "../events/emitter.js";
import { Holder } from "../held.js";
import { RetryLater } from "../job.js";
import { LazyAbort } from "../lazy-abort.js";
import { encodeResult } from "../stored/results.js";
import { clip, REASON_BYTES_MAX, summaryOf } from "../summary.js";
import { sleep, TIMER_MS_MAX } from "../time.js";
import { StepFailedError } from "./api.js";
import { describeCause, redaction, withoutSecrets } from "./cause.js";
import { MustPause } from "./failure-mode.js";
import { failureNoteOf } from "./failures.js";
import type { Handover } from "./handover.js";
import { note, RETRY } from "./history.js";
import type { HeldLease } from "./host.js";
import { type Addition, CANCEL, INTERRUPTED, type Journal } from "./journal.js";
import { ABORTED, RUNNING } from "./notes.js";
import type { Operation, StepPlan } from "./operation.js";
import { runTry } from "./step-try.js";

// The pause stops doubling here, as it does between a task's attempts.
const BACKOFF_MAX_MS = 30_000;
// A longer pause is a timer in the journal, so that it holds no slot.
const PAUSE_IN_SLOT_MS_MAX = 1_000;
// The time after which a running step is noted in the journal.
const NOTICE_MS = 1_000;

// Orders the failures that have the same `seq` before them, behind any that are recorded.
let failures = 2 ** 32;

export interface StepListener {
  settle(operation: Operation): void;
  backOff(operation: Operation, timer: string): void;
  stop(error: unknown): void;
  poke(): void;
}

interface Running {
  started: number;
  /** The journal's `seq` at the start. */
  beganAfter: number;
  isRecording: boolean;
  /** Aborts at a graceful cancel. Only an interruptible step has one. */
  interruption?: AbortController;
  stopWatching?: () => void;
  /** The events of the current try. */
  events?: StepEvents;
  ended?: Promise<void>;
}

export class Steps {
  readonly #running = new Map<Operation, Running>();
  // Aborts once no further try may start.
  readonly #draining = new LazyAbort();

  constructor(
    private readonly journal: Journal,
    private readonly lease: HeldLease,
    private readonly emitter: Emitter,
    private readonly handover: Handover,
    private readonly listener: StepListener,
  ) {}

  get areRunning(): boolean {
    return this.#running.size > 0;
  }

  get running(): Operation[] {
    return [...this.#running.keys()];
  }

  /** Whether a running step has no outcome yet. */
  get areExecuting(): boolean {
    return [...this.#running.values()].some((step) => !step.isRecording);
  }

  get areRecording(): boolean {
    return [...this.#running.values()].some((step) => step.isRecording);
  }

  get #isCancelPending(): boolean {
    const { entries } = this.journal;
    return entries.has(CANCEL) && !entries.has(INTERRUPTED);
  }

  start(operation: Operation): void {
    const step: Running = {
      started: performance.now(),
      beganAfter: this.journal.seq,
      isRecording: false,
      interruption: operation.plan?.isInterruptible ? new AbortController() : undefined,
      stopWatching: this.#watchForCancel(operation),
    };
    const notice = setTimeout(() => this.#notice(operation, step), NOTICE_MS).unref();
    operation.state = "running";
    operation.mayHaveRun = true;
    this.lease.failureMode.hasBegun = true;
    this.#running.set(operation, step);

    step.ended = this.#tryUntilDone(operation, step)
      // Only a request fails here, and the journal reports that itself.
      .catch(() => undefined)
      .finally(() => {
        clearTimeout(notice);
        step.stopWatching?.();
        if (this.#running.get(operation) === step) this.#running.delete(operation);
        this.listener.poke();
      });
  }

  stopRetrying(): void {
    this.#draining.abort();
  }

  abortInterruptible(reason: unknown): void {
    for (const { isRecording, interruption } of this.#running.values()) {
      if (!isRecording) interruption?.abort(reason);
    }
  }

  /** A step that has lost a race may outlive its attempt. */
  stopWatching(): void {
    for (const step of this.#running.values()) step.stopWatching?.();
  }

  /** The running steps, except the one that these events belong to. */
  runningBeside(events: StepEvents | undefined): Operation[] {
    const others = [...this.#running].filter(([, step]) => step.events !== events);
    return others.map(([operation]) => operation);
  }

  /** Resolves once those of these steps that are running have ended, or by default all. */
  async ended(operations: Iterable<Operation> = this.#running.keys()): Promise<void> {
    await Promise.all([...operations].map((operation) => this.#running.get(operation)?.ended));
  }

  /** Nothing else reads the journal while a handler waits only for a step. */
  #watchForCancel({ plan }: Operation): (() => void) | undefined {
    const { journal } = this;
    // A compensation is not interrupted again.
    if (!plan?.isInterruptible || journal.entries.has(CANCEL)) return undefined;

    // The journal reports the failure of a request itself.
    return journal.watchForCancel(() => void journal.poll().catch(() => undefined));
  }

  #notice({ name }: Operation, step: Running): void {
    if (step.isRecording) return;
    const running = note(RUNNING + name, true, { took_ms: tookMs(step) });
    this.journal.record(running).catch(() => undefined);
  }

  async #tryUntilDone(operation: Operation, step: Running): Promise<void> {
    const plan = operation.plan as StepPlan;
    const interrupted = step.interruption?.signal;
    for (;;) {
      const events = (step.events = this.emitter.beginTry());
      const started = performance.now();
      const holder = new Holder();
      let value;
      try {
        value = await runTry(plan, events, holder, interrupted);
      } catch (error) {
        if (interrupted?.aborted) return this.#recordAbort(operation, step, events);

        this.emitter.drop(events);
        if (holder.loss) {
          const reason = `the step "${operation.name}" is in doubt: ${holder.loss.message}`;
          return this.#stopInDoubt(operation, reason, error);
        }
        if (error instanceof RetryLater) return this.listener.stop(error);

        this.lease.onStepFailed?.(operation.name, error);
        operation.failedTries++;
        const pauseMs = pauseAfter(plan, operation.tries++);
        if (pauseMs === undefined || error instanceof PermanentError) {
          return this.#fail(operation, step, redaction.apply ? await withoutSecrets(error) : error);
        }

        const isLong = pauseMs > PAUSE_IN_SLOT_MS_MAX;
        if (!isLong) await this.handover.beforeRetry(performance.now() - started + pauseMs);
        // A step that backs off is interrupted by a graceful cancel, and gets no further try.
        const backsOff = isLong || this.#isCancelPending || this.handover.isDue;
        if (backsOff) return this.#backOff(operation, pauseMs, error);

        await this.#pauseInSlot(pauseMs, interrupted);
        this.journal.check();

        // A cancel may have become known during the pause.
        if (this.#isCancelPending) return this.#backOff(operation, 0, error);
        continue;
      }

      events.isOver = true;
      for (const lock of holder.locks) plan.handler.locks.add(lock);
      return this.#record(operation, step, value, events);
    }
  }

  /** Ends early if the step is interrupted, and throws if no further try may start. */
  async #pauseInSlot(ms: number, interrupted: AbortSignal | undefined): Promise<void> {
    if (interrupted?.aborted) return;

    const pause = sleep(Math.min(ms, TIMER_MS_MAX), this.#draining.signal);
    if (!interrupted) return pause;

    const ended = new AbortController();
    try {
      await Promise.race([pause, once(interrupted, "abort", { signal: ended.signal })]);
    } finally {
      ended.abort();
    }
  }

  /** Leaves the pause to the cluster. */
  async #backOff(operation: Operation, pauseMs: number, cause: unknown): Promise<void> {
    const timer = timerOf(operation, pauseMs);
    await this.journal.record(timer, failureNoteOf(operation, summaryOf(cause)));

    this.#running.delete(operation);
    this.listener.backOff(operation, timer.name);
  }

  async #record(
    operation: Operation,
    step: Running,
    value: unknown,
    events: StepEvents,
  ): Promise<void> {
    const { name, mark, plan } = operation;
    let recorded;
    try {
      recorded = encodeResult(name, value, plan?.schema);
    } catch (error) {
      this.emitter.drop(events);
      return this.#stopInDoubt(operation, (error as Error).message);
    }

    step.isRecording = true;
    const { data, types } = recorded;
    const fields = { took_ms: tookMs(step), types };
    const result: Addition = {
      name,
      kind: "step",
      fields,
      data,
      events,
      beganAfter: step.beganAfter,
    };
    try {
      await this.journal.record(...(mark ? [mark, result] : [result]));
    } catch (error) {
      // Any other error is a lost lease or a fault of the cluster, which a crash would equal.
      if (!(error instanceof PermanentError)) throw error;
      this.#doubt(`cannot record the result of the step "${name}": ${error.message}`);
    }
  }

  /** The side effect may have happened, so the handler must not take this for a failed step. */
  #stopInDoubt(operation: Operation, reason: string, cause?: unknown): void {
    operation.failedTries++;
    this.journal.add(failureNoteOf(operation, clip(reason, REASON_BYTES_MAX)));
    this.listener.stop(this.#doubt(reason, cause));
  }

  /** Keeps the step from running again by itself, however this attempt ends. */
  #doubt(reason: string, cause?: unknown): MustPause {
    const { failureMode, task } = this.lease;
    const message = `${reason}. The step runs again only after \`quorate task retry ${task}\``;
    return (failureMode.doubt ??= new MustPause(message, { untilRetry: true, cause }));
  }

  /** Keeps the events of the aborted try, for readers and for `CancelledError.events`. */
  async #recordAbort(operation: Operation, step: Running, events: StepEvents): Promise<void> {
    step.isRecording = true;
    // The step has no result, so it would run again if the compensation asked for it.
    operation.state = "new";

    const data = Buffer.from(`[${events.list.map(({ json }) => json).join()}]`);
    await this.journal.record({ name: ABORTED + operation.name, kind: "step", data, events });
  }

  #fail(operation: Operation, step: Running, cause: unknown): void {
    // If another attempt follows, this tells it to start the retries over.
    if (operation.backoff) this.journal.add(timerOf(operation, 0));
    if (operation.state !== "running") return;

    const { name } = operation;
    const { seq } = this.journal;
    const error = summaryOf(cause);
    const fields = { error, took_ms: tookMs(step), cause: describeCause(cause, seq) };
    operation.failure = { name, kind: "step", fields, beganAfter: step.beganAfter };
    operation.error = new StepFailedError(name, error, { cause });
    operation.position = [seq, 1, failures++];
    this.listener.settle(operation);
  }
}

function tookMs({ started }: Running): number {
  // Rounding up could date the step's start before the result that it followed.
  return Math.floor(performance.now() - started);
}

function timerOf({ name, tries }: Operation, pauseMs: number): Addition {
  return { name: `${RETRY}${tries - 1}/${name}`, kind: "sleep", fields: { sleep_ms: pauseMs } };
}

/** The pause after a failed try, unless it is the last of its round. Each attempt has a round. */
function pauseAfter({ retries, backoffMs }: StepPlan, tries: number): number | undefined {
  const number = tries % (retries + 1);
  if (number === retries) return undefined;
  return Math.max(backoffMs, Math.min(backoffMs * 2 ** Math.min(number, 32), BACKOFF_MAX_MS));
}

/** Runs the functions of steps, with their timeouts and retries, and records their results. */

import { PermanentError, TimedOutError } from "../errors.js";
import type { Emitter, StepEvents } from "../events/emitter.js";
import { RetryLater } from "../job.js";
import { sleep, TIMER_MS_MAX } from "../time.js";
import { summaryOf } from "../worker/failure.js";
import { StepFailedError } from "./api.js";
import { describeCause } from "./cause.js";
import type { Handover } from "./handover.js";
import { note, RETRY } from "./history.js";
import { type Addition, CANCEL, INTERRUPTED, type Journal } from "./journal.js";
import type { Operation, StepPlan } from "./operation.js";
import { encodeResult } from "./step.js";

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
  ended?: Promise<void>;
}

export class Steps {
  readonly #running = new Map<Operation, Running>();
  // Aborts once no further try may start.
  readonly #draining = new AbortController();

  constructor(
    private readonly journal: Journal,
    private readonly emitter: Emitter,
    private readonly handover: Handover,
    private readonly listener: StepListener,
  ) {}

  get areRunning(): boolean {
    return this.#running.size > 0;
  }

  /** Whether a running step has no outcome yet. */
  get areExecuting(): boolean {
    return [...this.#running.values()].some((step) => !step.isRecording);
  }

  get areRecording(): boolean {
    return [...this.#running.values()].some((step) => step.isRecording);
  }

  start(operation: Operation): void {
    const step: Running = {
      started: performance.now(),
      beganAfter: this.journal.seq,
      isRecording: false,
    };
    const notice = setTimeout(() => this.#notice(operation, step), NOTICE_MS).unref();
    operation.state = "running";
    this.#running.set(operation, step);

    step.ended = this.#tryUntilDone(operation, step)
      // Only a request fails here, and the journal reports that itself.
      .catch(() => undefined)
      .finally(() => {
        clearTimeout(notice);
        if (this.#running.get(operation) === step) this.#running.delete(operation);
        this.listener.poke();
      });
  }

  stopRetrying(): void {
    this.#draining.abort();
  }

  /** Resolves once those of these steps that are running have ended, or by default all. */
  async ended(operations: Iterable<Operation> = this.#running.keys()): Promise<void> {
    await Promise.all([...operations].map((operation) => this.#running.get(operation)?.ended));
  }

  #notice({ name }: Operation, step: Running): void {
    if (step.isRecording) return;
    const running = note(`$running/${name}`, true, { took_ms: tookMs(step) });
    this.journal.record(running).catch(() => undefined);
  }

  async #tryUntilDone(operation: Operation, step: Running): Promise<void> {
    const plan = operation.plan as StepPlan;
    for (;;) {
      const events = this.emitter.beginTry();
      const started = performance.now();
      let value;
      try {
        value = await call(plan, events);
      } catch (error) {
        this.emitter.drop(events);
        if (error instanceof RetryLater) return this.listener.stop(error);
        const pauseMs = pauseAfter(plan, operation.tries++);
        if (pauseMs === undefined || error instanceof PermanentError) {
          return this.#fail(operation, step, error);
        }

        const isLong = pauseMs > PAUSE_IN_SLOT_MS_MAX;
        if (!isLong) await this.handover.beforeRetry(performance.now() - started + pauseMs);
        // A step that backs off is interrupted by a graceful cancel, and gets no further try.
        const { entries } = this.journal;
        const isCancelled = entries.has(CANCEL) && !entries.has(INTERRUPTED);
        const backsOff = isLong || isCancelled || this.handover.isDue;
        if (backsOff && (await this.#backOff(operation, pauseMs))) return;
        await sleep(Math.min(pauseMs, TIMER_MS_MAX), this.#draining.signal);
        this.journal.check();
        continue;
      }

      events.isOver = true;
      return this.#record(operation, step, value, events);
    }
  }

  /** Leaves the pause to the cluster. Returns false if the cluster is too old for that. */
  async #backOff(operation: Operation, pauseMs: number): Promise<boolean> {
    const timer = timerOf(operation, pauseMs);
    await this.journal.record(timer);
    if (!this.journal.entry(timer.name, "sleep")) return false;

    this.#running.delete(operation);
    this.listener.backOff(operation, timer.name);
    return true;
  }

  async #record(
    { name, mark }: Operation,
    step: Running,
    value: unknown,
    events: StepEvents,
  ): Promise<void> {
    let data;
    try {
      data = encodeResult(name, value);
    } catch (error) {
      this.emitter.drop(events);
      // The side effect has happened, so the handler must not take this for a failed step.
      return this.listener.stop(error);
    }

    step.isRecording = true;
    const fields = { took_ms: tookMs(step) };
    const result: Addition = {
      name,
      kind: "step",
      fields,
      data,
      events,
      beganAfter: step.beganAfter,
    };
    await this.journal.record(...(mark ? [mark, result] : [result]));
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

/** Only a function with a timeout gets a signal, since another may have an optional parameter. */
async function call({ call, timeoutMs }: StepPlan, events: StepEvents): Promise<unknown> {
  if (timeoutMs === undefined) return call(events);

  const limit = new AbortController();
  const timedOut = new Promise((_, reject) => {
    limit.signal.addEventListener("abort", () => reject(limit.signal.reason));
  });
  const error = () => new TimedOutError(`the step took longer than ${timeoutMs} ms`, "timeout");
  const timer = setTimeout(() => limit.abort(error()), Math.min(timeoutMs, TIMER_MS_MAX));
  try {
    return await Promise.race([timedOut, call(events, limit.signal)]);
  } finally {
    clearTimeout(timer);
  }
}

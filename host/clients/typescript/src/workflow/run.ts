/** The workflow methods of one attempt. They check their arguments, and wait for the scheduler. */

import { setMaxListeners } from "node:events";

import { checkSession, duration, invalid, noOtherOptions } from "../checks.js";
import type { Emitter, StepEvents } from "../events/emitter.js";
import type { Holder } from "../held.js";
import { stringify } from "../json.js";
import type { SendOptions, SpawnOptions, StepOptions } from "../options.js";
import { libraryError } from "../permanence.js";
import type { JournalEntry } from "../records.js";
import type { TurnState } from "../session/state.js";
import { decodeResult } from "../stored/results.js";
import { checkSubmitOptions, taskFields } from "../submit.js";
import { encode, Payload } from "../values.js";
import { CancelledError, type Child, ChildResult, Winner } from "./api.js";
import type { Engine } from "./engine.js";
import { MustPause } from "./failure-mode.js";
import { precedesUpgrade } from "./history.js";
import type { HeldLease } from "./host.js";
import { type Addition, Journal } from "./journal.js";
import { Operation, type Wait } from "./operation.js";
import { OutcomePromise } from "./outcome-promise.js";
import { type Ends, Scheduler } from "./scheduler.js";
import type { StateReads } from "./state-reads.js";
import { currentStep, stepPlan } from "./step.js";

// The API's limit on a name.
const NAME_BYTES_MAX = 256;

/** An operation's outcome, with the bytes of its value. */
type Outcome = [Operation, Uint8Array];
type Needs = Pick<Wait, "needsAll" | "takesFailures" | "isAfterReturn" | "values">;

const ALL: Needs = { needsAll: true, takesFailures: false };
// Nothing reads these values, so none is fetched.
const AFTER_RETURN: Needs = { needsAll: true, takesFailures: true, isAfterReturn: true, values: [] };

export class Run {
  readonly #journal: Journal;
  readonly #scheduler: Scheduler;
  readonly #names = new Set<string>();
  // The steps and the attached children, whose outcomes must not go unnoticed.
  readonly #owned: Operation[] = [];
  // The children and promises that the handler has got, which it may pass to `all` or `first`.
  readonly #handles = new WeakMap<object, Operation>();
  // For each promise, a function that sets its wait aside until the handler looks at the promise.
  readonly #setAside = new WeakMap<object, () => void>();

  constructor(
    engine: Engine,
    private readonly lease: HeldLease,
    signal: AbortSignal,
    emitter: Emitter,
    reads: StateReads,
    private readonly locks: Holder,
    ends: Ends,
  ) {
    const lost = new AbortController();
    setMaxListeners(0, lost.signal);
    this.#journal = new Journal(engine, lease, lost.signal, emitter, {
      onChanged: (entries) => this.#scheduler.onChanged(entries),
      onFailed: (error) => this.#scheduler.rejectAll(error),
      hasExecutingStep: () => this.#scheduler.hasExecutingStep,
      onNoSpace: (deferral) => this.#scheduler.stop(deferral),
    });
    this.#scheduler = new Scheduler(this.#journal, lease, emitter, reads, ends);

    const stop = () => {
      // A renewal may learn of the suspension before the write's answer arrives.
      if (this.#journal.isSuspending) this.#scheduler.onSuspended();
      lost.abort(signal.reason);
      this.#scheduler.onLeaseEnded(signal.reason);
    };
    if (signal.aborted) stop();
    else signal.addEventListener("abort", stop);
  }

  get isCancelling(): boolean {
    return this.#scheduler.cancellation.hasInterrupted;
  }

  /** Like `isCancelling`, when the handler itself asks. */
  acknowledgeCancel(): boolean {
    this.#scheduler.overrun.onAcknowledged();
    return this.isCancelling;
  }

  get hasWork(): boolean {
    const entries = [...this.#journal.entries.values()];
    return entries.some(({ kind }) => kind === "step" || kind === "child");
  }

  get isCutShort(): boolean {
    return this.#scheduler.isCutShort;
  }

  /** Reads the journal, unless this attempt has already. */
  async entries(): Promise<JournalEntry[]> {
    await this.#journal.load();
    return [...this.#journal.entries.values()];
  }

  /** Waits for the steps and attached children that a handler which has returned has not awaited. */
  async awaitForgotten(): Promise<void> {
    const scheduler = this.#scheduler;
    // A branch that began just before the return, as in `forEach(async ...)`, has lost no race.
    const forgotten = this.#owned.filter((it) => !it.isAwaited || !scheduler.hasSeen(it));
    if (forgotten.length === 0 || this.isCancelling || this.lease.isCheck) return;

    scheduler.onReturned();
    if (scheduler.needsJournal) await this.#journal.load();

    const failedStep = await this.#firstFailureOf(forgotten.filter(({ plan }) => plan));
    if (failedStep) throw failedStep;

    const { entries } = this.#journal;
    const isDue = ({ kind, name }: Operation) =>
      kind === "child" && !precedesUpgrade(entries.get(name), entries);
    const failedChild = await this.#firstFailureOf(forgotten.filter(isDue));
    if (!failedChild) return;

    throw new MustPause(
      `${failedChild.message}; the handler has returned without awaiting that child. Run it again ` +
        `with \`quorate task retry ${this.lease.task}\`, or await it and catch its failure`,
    );
  }

  async #firstFailureOf(operations: Operation[]): Promise<Error | undefined> {
    if (operations.length === 0) return undefined;
    const firstFailure = () => operations.find(({ error }) => error)?.error;
    return this.#wait(() => operations, AFTER_RETURN, firstFailure);
  }

  finish(failure?: { error: unknown }): Promise<void> {
    return this.#scheduler.finish(failure);
  }

  stop(error: unknown): void {
    this.#scheduler.stop(error);
  }

  close(): void {
    this.#scheduler.close();
  }

  stopForStray(error: unknown, culprit: StepEvents | undefined): boolean {
    return this.#scheduler.stopForStray(error, culprit);
  }

  save(state: TurnState): Promise<void> {
    return this.#scheduler.save(state);
  }

  onStateRead(): void {
    this.#scheduler.onStateRead();
  }

  storeBacklog(): Promise<void> {
    return this.#journal.storeBacklog();
  }

  storeLastEvents(): Promise<void> {
    return this.#journal.storeLast([]);
  }

  step(name: string, body: unknown, options: StepOptions = {}): Promise<unknown> {
    return this.#one("step", name, () => {
      const retries = this.lease.stepRetries ?? 0;
      const plan = stepPlan({ run: this, name }, body, options, retries, this.locks);
      return new Operation(name, "step", undefined, plan);
    });
  }

  spawn(
    name: string,
    capability: string | readonly string[],
    input?: unknown,
    options: SpawnOptions = {},
  ): Child {
    const addition = checked("child", name, (): Addition => {
      const { detached, ...settings } = options;
      return { name, kind: "child", detached, ...newTask("spawn", capability, input, settings) };
    });
    const operation = new Operation(name, "child", addition);
    if (this.#scheduler.servesHandler) this.#claim(operation);
    this.#refuseUnderLock([operation]);

    const result = () =>
      this.#wait(
        () => [operation],
        ALL,
        ([one]) => valueOf(one) as ChildResult,
      );
    const child: Child = { name, then: (...callbacks) => result().then(...callbacks) };
    this.#handles.set(child, operation);
    return child;
  }

  send(
    name: string,
    capability: string,
    session: string,
    message?: unknown,
    options: SendOptions = {},
  ): Promise<unknown> {
    return this.#one("send", name, () => {
      checkSession(capability, session);
      const settings = { ...options, fields: { ...options.fields, session } };
      const turn = newTask("send", capability, message, settings);
      return new Operation(name, "step", { name, kind: "step", isSend: true, ...turn });
    });
  }

  all(awaited: Iterable<unknown>): Promise<unknown[]> {
    return this.#wait(
      () => this.#operationsOf(awaited),
      ALL,
      (outcomes) => {
        const failed = outcomes.find(([operation]) => operation.error);
        if (failed) throw failed[0].error;
        return outcomes.map(valueOf);
      },
    );
  }

  allSettled(awaited: Iterable<unknown>): Promise<PromiseSettledResult<unknown>[]> {
    const settled = (outcome: Outcome): PromiseSettledResult<unknown> =>
      outcome[0].error
        ? { status: "rejected", reason: outcome[0].error }
        : { status: "fulfilled", value: valueOf(outcome) };
    const needs = { needsAll: true, takesFailures: true };
    return this.#wait(
      () => this.#operationsOf(awaited),
      needs,
      (all) => all.map(settled),
    );
  }

  first(awaited: Iterable<unknown>): Promise<unknown> {
    const racers = () => {
      const listed = listOf(awaited);
      const operations = this.#operationsOf(listed);
      if (operations.length === 0) {
        throw libraryError("`first` needs at least one child, step, signal or sleep");
      }
      // A loser would otherwise suspend the task as soon as the handler awaits anything native.
      for (const one of listed) this.#setAside.get(one as object)?.();
      return operations;
    };
    return this.#wait(racers, { needsAll: false, takesFailures: false }, ([outcome]) => {
      const [{ kind, name }, data] = outcome as Outcome;
      const value = valueOf(outcome);
      return kind === "child" ? value : new Winner(data, name, value);
    });
  }

  waitForSignal(name: string, options: { timeoutMs?: number } = {}): Promise<unknown> {
    return this.#one("signal", name, () => {
      if (typeof options !== "object") throw invalid("options", "an object", options);
      const { timeoutMs, ...others } = options;
      noOtherOptions("waitForSignal", others);
      const timeout_ms = timeoutMs === Infinity ? undefined : duration("timeoutMs", timeoutMs);
      const fields = { signal: true, timeout_ms };
      return new Operation(name, "signal", { name, kind: "signal", fields });
    });
  }

  sleep(name: string, ms: number | string): Promise<unknown> {
    return this.#one("sleep", name, () => {
      const fields = { sleep_ms: duration("ms", ms ?? NaN) };
      return new Operation(name, "sleep", { name, kind: "sleep", fields });
    });
  }

  patched(name: string): Promise<unknown> {
    return this.#one("patch", name, () => new Operation(name, "patch"));
  }

  result(name: string): Promise<unknown> {
    this.#scheduler.needsJournal = true;
    return this.#one("dependency", name, () => new Operation(name, "dependency"));
  }

  #one(kind: string, name: string, make: () => Operation): Promise<unknown> {
    let operation: Operation | undefined;
    const claimed = () => {
      operation = checked(kind, name, make);
      this.#claim(operation);
      return [operation];
    };
    const promise = this.#wait(claimed, ALL, ([outcome]) => valueOf(outcome));
    if (operation) this.#handles.set(promise, operation);
    return promise;
  }

  #wait<T>(select: () => Operation[], needs: Needs, convert: (all: Outcome[]) => T): Promise<T> {
    const { promise, resolve, reject } = OutcomePromise.create<T>();
    const begin = (operations: () => readonly Operation[]): Wait | undefined => {
      const wait: Wait = {
        ...needs,
        operations: [],
        pending: new Set(),
        promise: promise as OutcomePromise<unknown>,
        release: this.#releaser(),
        repeat: () => void begin(() => wait.operations),
        reject: (error) => {
          promise.onAwait = undefined;
          // Every wait is interrupted, also one that the handler has stopped caring about.
          if (error instanceof CancelledError) promise.ignoreRejection();
          reject(error);
        },
        resolve: () => {
          const { met = [], values = [] } = wait;
          promise.onAwait = undefined;
          try {
            resolve(convert(met.map((one, index) => [one, values[index] as Uint8Array])));
          } catch (error) {
            reject(error);
          }
        },
      };

      try {
        if (this.#scheduler.servesHandler || needs.isAfterReturn) {
          this.#journal.check();
          wait.operations = operations();
        }
      } catch (error) {
        return void reject(error);
      }

      if (!needs.isAfterReturn) this.#guardAgainstLocks(wait);
      this.#scheduler.addWait(wait);
      return wait;
    };

    const wait = begin(() => {
      this.#check();
      return select();
    });
    this.#setAside.set(promise, () => {
      if (!wait || promise.isObserved || !this.#scheduler.removeWait(wait)) return;
      promise.whenObserved(wait.repeat);
    });
    return promise;
  }

  /** The handler may be under a lock now, or when it awaits the promise. */
  #guardAgainstLocks({ operations, promise }: Wait): void {
    this.#refuseUnderLock(operations);
    promise.onAwait = () => {
      if (this.#refuseUnderLock(operations)) this.#scheduler.abandon([{ release: this.#releaser() }]);
    };
  }

  /** Stops the attempt, and returns true, if the caller holds a lock outside a step. */
  #refuseUnderLock(operations: readonly Operation[]): boolean {
    const [lock] = this.locks.held();
    const work = lock && operations.find(({ isWork }) => isWork);
    if (!work) return false;

    const refusal = new MustPause(
      `the ${work.kind} "${work.name}" is under the lock "${lock.name}", which a wait, a failure or ` +
        "a deploy would release while the replay keeps what was read under it; take the lock " +
        "inside one step, or use a session or an ordered quota",
    );
    if (this.#scheduler.servesHandler) this.#scheduler.stop(refusal);
    return true;
  }

  /** Returns a function that releases the locks that the caller is under now. */
  #releaser(): () => void {
    const held = this.locks.held();
    return () => held.forEach((lock) => lock.abandon());
  }

  #check(): void {
    this.#journal.check();
    const step = currentStep.getStore();
    if (step?.run === this) {
      throw libraryError(
        `the step "${step.name}" calls a workflow method, which a replay would skip; ` +
          "call it in the handler",
      );
    }
  }

  #claim(operation: Operation): void {
    this.#check();
    const { name, kind, plan, addition } = operation;
    if (operation.isWork) {
      if (this.#names.has(name)) {
        throw libraryError(`the name "${name}" is used twice; in a loop, add the index`);
      }
      this.#names.add(name);
    }

    if (plan || (kind === "child" && !addition?.detached)) this.#owned.push(operation);
    this.#scheduler.add(operation);
  }

  #operationsOf(awaited: Iterable<unknown>): Operation[] {
    const listed = listOf(awaited);
    // The outcome of each promise reaches the handler through this wait.
    for (const one of listed) {
      if (one instanceof OutcomePromise) one.ignoreRejection();
      else if (one instanceof Promise) one.catch(() => undefined);
    }

    const operations = listed.flatMap((one) => this.#handles.get(one as object) ?? []);
    if (operations.length === listed.length) return operations;
    throw libraryError(
      "expected a list of what this job's `spawn`, `step`, `waitForSignal` and `sleep` have " +
        "returned, for valid arguments",
    );
  }
}

/** Copies a child or a turn, because the handler may change its arguments before they are sent. */
function newTask(
  method: string,
  capability: string | readonly string[],
  input: unknown,
  settings: SendOptions,
): Pick<Addition, "fields" | "data"> {
  if ("key" in settings) noOtherOptions(method, { key: settings.key });
  checkSubmitOptions(method, settings);

  const { data, contentType } = encode(input);
  const task = stringify({ content_type: contentType, ...taskFields(capability, settings) });
  return { fields: JSON.parse(task) as object, data: Buffer.from(data) };
}

function listOf(awaited: Iterable<unknown>): unknown[] {
  return Symbol.iterator in Object(awaited) ? [...awaited] : [undefined];
}

function valueOf(outcome: Outcome | undefined): unknown {
  const [{ name, kind, plan, addition, entry, error, isPatched }, data] = outcome as Outcome;
  if (error) throw error;
  if (plan) return decodeResult(name, { data, types: entry?.types }, plan.schema);
  if (kind === "child") return new ChildResult(data, name, entry?.task ?? "");
  if (kind === "patch") return isPatched;
  return kind === "sleep" || addition?.isSend || entry?.timed_out ? undefined : new Payload(data);
}

/** Checks a name, and makes bad arguments permanent, because the next attempt would repeat them. */
function checked<T>(kind: string, name: unknown, checkArguments: () => T): T {
  try {
    const isName = typeof name === "string" && /^[^$]/.test(name);
    if (!isName || Buffer.byteLength(name) > NAME_BYTES_MAX) {
      throw invalid("name", `1 to ${NAME_BYTES_MAX} bytes of text that do not start with $`, name);
    }
    return checkArguments();
  } catch (error) {
    const label = typeof name === "string" ? ` "${name.slice(0, 80)}"` : "";
    throw libraryError(`the ${kind}${label} is invalid: ${(error as Error).message}`);
  }
}

/** Gives a job its durable methods, and ends the attempt when its task suspends. */

import { setMaxListeners } from "node:events";

import { checkCount } from "../checks.js";
import { Emitter } from "../events/emitter.js";
import { encodeEvent, sizeOf } from "../events/publisher.js";
import { Holder } from "../held.js";
import type { RunningJob } from "../job.js";
import { inputError, libraryError, makeFinal, originOf } from "../permanence.js";
import { checkSchema, type Schema, validated } from "../schema.js";
import type { EmittingJob } from "../session/api.js";
import { type Loaded, type ReadOptions, TurnState } from "../session/state.js";
import { BlobUnavailable, NoSpace } from "./deferrals.js";
import type { Engine } from "./engine.js";
import { isRetried } from "./failures.js";
import type { Effects, HeldLease } from "./host.js";
import { Run } from "./run.js";
import { StateReads } from "./state-reads.js";
import { currentStep } from "./step.js";

/** Ends an attempt without a report. It is also the reason of the job's signal. */
export class Suspended extends Error {
  override name = "Suspended";

  constructor() {
    super("the task is suspended until its wait is met");
  }
}

/** Ends an attempt with its `cause`, which the handler has not seen. */
export class Stopped extends Error {
  constructor(cause: unknown) {
    super("the attempt has been stopped", { cause });
  }
}

export class Scope {
  // Created by the first workflow method, so that other jobs pay nothing for it.
  #run?: Run;
  #emitter?: Emitter;
  readonly #state?: TurnState;
  readonly #reads = new StateReads(() => this.#run?.onStateRead());
  readonly #locks = new Holder();
  #onEnded?: (end: Suspended | Stopped) => void;
  // Whether the handler has ended, and whether its steps have too or the attempt was cut short.
  #hasEnded = false;
  #isClosed = false;

  /** A call has no `lease`. */
  constructor(
    private readonly engine: Engine,
    private readonly lease: HeldLease | undefined,
    private readonly signal: AbortSignal,
  ) {
    if (!lease?.turn) return;
    // Each concurrent read listens to the signal.
    setMaxListeners(0, signal);
    this.#state = new TurnState(engine, lease, lease.turn, signal);
  }

  /** Adds the methods for workflows, events and sessions to a job. */
  extend(job: RunningJob): EmittingJob {
    const run = () => this.#started();
    const methods = {
      step: (...args: Parameters<Run["step"]>) => run().step(...args),
      key: (name: string) => `${this.#held().trace}-${this.#held().task}/${name}`,
      spawn: (...args: Parameters<Run["spawn"]>) => run().spawn(...args),
      all: (awaited: Iterable<unknown>) => run().all(awaited),
      allSettled: (awaited: Iterable<unknown>) => run().allSettled(awaited),
      first: (awaited: Iterable<unknown>) => run().first(awaited),
      waitForSignal: (...args: Parameters<Run["waitForSignal"]>) => run().waitForSignal(...args),
      sleep: (...args: Parameters<Run["sleep"]>) => run().sleep(...args),
      patched: (name: string) => run().patched(name),
      result: (name: string) => run().result(name),
      parse: (schema: Schema) => parseInput(job, schema),
      emit: (value: unknown) => this.#emit(value),
      send: (...args: Parameters<Run["send"]>) => run().send(...args),
      session: this.lease?.turn?.session,
      state: this.#state && this.#stateMethods(this.#state),
    };
    const cancelling = { get: () => this.#run?.acknowledgeCancel() ?? false };
    Object.assign(job, methods);
    return Object.defineProperty(job, "cancelling", cancelling) as EmittingJob;
  }

  /** Runs the handler and commits its buffer. May return `Suspended` or throw `Stopped` early. */
  run<T>(handler: () => Promise<T>): Promise<T | Suspended> {
    return new Promise<T | Suspended>((resolve, reject) => {
      this.#onEnded = (end) => (end instanceof Suspended ? resolve(end) : reject(end));
      this.#toEnd(handler).then(resolve, reject);
    }).finally(() => {
      this.#isClosed = true;
      this.#emitter?.close();
      this.#run?.close();
    });
  }

  /** Returns whether `run` will throw this uncaught error, once running steps are recorded. */
  stopForStray(error: unknown): boolean {
    if (this.#isClosed || !this.#run) return false;
    return this.#run.stopForStray(error, this.#step()?.events);
  }

  /** Whether another attempt would replay the work instead of repeating it. */
  get isReplayable(): boolean {
    return this.#run?.hasWork ?? false;
  }

  /** The changes that must commit with the handler's result, if there are any. */
  async effects(): Promise<Effects | undefined> {
    await this.#emitter?.numbered();
    if (this.#emitter?.hasBacklog) await this.#started().storeBacklog();

    const events = this.#emitter?.outside() ?? [];
    let changes;
    try {
      changes = await this.#state?.encodeChanges(sizeOf(events), this.isReplayable);
    } catch (error) {
      if (events.length > 0 && !isRetried(error)) await this.#started().storeLastEvents();
      throw error;
    }
    return events.length > 0 ? { ...changes, events: events.map(encodeEvent) } : changes;
  }

  #emit(value: unknown): void {
    if (!this.lease) throw libraryError("a call has no events, so `emit` needs a task");
    if (!this.#isClosed) this.#events().emit(value, this.#step()?.events);
  }

  #events(): Emitter {
    return (this.#emitter ??= new Emitter(this.engine, this.#held(), this.signal, {
      onBacklog: () => {
        // The journal keeps its failure for the next write, or for `effects`.
        const stored = this.#started().storeBacklog();
        stored.catch(() => undefined);
      },
      entries: () => this.#started().entries(),
    }));
  }

  /** The step of this job that the caller is in. */
  #step() {
    const step = currentStep.getStore();
    return step?.run === this.#run ? step : undefined;
  }

  #stateMethods(state: TurnState): object {
    const changing = () => {
      const step = this.#step();
      if (!step) return state;
      throw libraryError(
        `the step "${step.name}" changes the state, which a replay would skip; ` +
          "return the value, and set it in the handler",
      );
    };
    return {
      get: (key: string, fallback?: unknown, options?: ReadOptions) => {
        if (options) checkReadOptions(options);
        return this.#read(state.get(key, fallback, options ?? {}));
      },
      keys: () => this.#read(state.keys()),
      set: (key: string, value: unknown) => changing().set(key, value),
      append: (key: string, item: unknown) => changing().append(key, item),
      replaceLast: (key: string, item: unknown) => changing().replaceLast(key, item),
      delete: (key: string) => changing().delete(key),
      save: async () => this.#save(changing()),
    };
  }

  async #save(state: TurnState): Promise<void> {
    if (this.#held().isCheck) return this.#reads.inOrder(Promise.resolve());

    const run = this.#started();
    const isOver = () => this.#isClosed || run.isCutShort;
    try {
      if (!isOver()) await this.#reads.inOrder(run.save(state));
    } catch (error) {
      if (error instanceof NoSpace) run.stop(error);
      if (!isOver()) throw error;
    }

    // The save may have been discarded, so the handler must not act as if it had been committed.
    if (isOver()) await new Promise(() => undefined);
  }

  async #read<T>(read: Promise<Loaded<T>>): Promise<T> {
    // A replay skips a step, so its reads have no place in the order of delivery.
    if (this.#step()) return (await read)();

    try {
      return (await this.#reads.inOrder(read))();
    } catch (error) {
      if (!this.#isClosed) {
        if (!(error instanceof BlobUnavailable)) throw error;
        this.#started().stop(error);
      }
      // No `catch` block may take an outage, or the attempt's end, for a missing value.
      return new Promise(() => undefined);
    }
  }

  async #toEnd<T>(handler: () => Promise<T>): Promise<T> {
    const { lease } = this;
    // A replay is compared with its journal even if the handler asks for nothing.
    if (lease && lease.attempt > 1) this.#started();

    let value;
    try {
      value = await (lease ? this.#locks.run(handler) : handler());
      await this.#run?.awaitForgotten();
    } catch (error) {
      // No completion is going to carry the events, so they need a write to the journal.
      if (this.#emitter && !isRetried(error)) this.#started();
      this.#hasEnded = true;
      // The handler's error says more than a failure to write.
      await this.#run?.finish({ error }).catch(() => undefined);

      // An input that has never got as far as a step is at fault itself, so no deploy would help.
      if (originOf(error) === "input" && !lease?.failureMode.hasBegun) makeFinal(error as Error);
      throw error;
    }
    this.#hasEnded = true;
    await this.#run?.finish();
    return value;
  }

  #held(): HeldLease {
    if (this.lease) return this.lease;
    throw libraryError("a call has no journal, so workflow methods need a submitted task");
  }

  #started(): Run {
    if (this.#run) return this.#run;
    const { engine, signal } = this;
    this.#run = new Run(engine, this.#held(), signal, this.#events(), this.#reads, this.#locks, {
      onSuspended: () => this.#onEnded?.(new Suspended()),
      onStopped: (error) => this.#onEnded?.(new Stopped(error)),
      warn: (message) => this.engine.warn(message),
    });
    // A callback that outlives the handler must start nothing.
    if (this.#hasEnded) {
      // The handler may have succeeded, and then its result needs the events.
      this.#events().seal("no-failure");
      this.#run.finish({ error: undefined }).catch(() => undefined);
    }
    return this.#run;
  }
}

function checkReadOptions(options: ReadOptions): void {
  const { schema, last } = options;
  checkPermanently(() => checkCount("last", last));
  if (schema !== undefined || !Object.hasOwn(options, "last")) requireSchema(schema);
}

function requireSchema(schema: unknown): void {
  checkPermanently(() => checkSchema("schema", schema));
}

function checkPermanently(check: () => void): void {
  try {
    check();
  } catch (error) {
    // The next attempt would repeat the bad argument.
    throw libraryError((error as Error).message);
  }
}

function parseInput(job: RunningJob, schema: Schema): unknown {
  requireSchema(schema);

  let input;
  try {
    input = job.json();
  } catch (cause) {
    throw inputError(`the input is not JSON: ${(cause as Error).message}`);
  }
  return validated(schema, input, "the input", inputError);
}

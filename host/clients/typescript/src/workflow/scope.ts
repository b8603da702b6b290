/** Gives a job its workflow methods, and ends the attempt when its task suspends. */

import { PermanentError } from "../errors.js";
import type { RunningJob } from "../job.js";
import { checkSchema, type Schema, validated } from "../schema.js";
import type { Link } from "../worker/link.js";
import type { TaskJob } from "./api.js";
import type { HeldLease } from "./journal.js";
import { Run } from "./run.js";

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
  #onEnded?: (end: Suspended | Stopped) => void;
  #hasEnded = false;

  /** A call has no `lease`. */
  constructor(
    private readonly link: Link,
    private readonly lease: HeldLease | undefined,
    private readonly signal: AbortSignal,
  ) {}

  /** Adds the workflow methods to a job. */
  extend(job: RunningJob): TaskJob {
    const run = () => this.#started();
    const methods = {
      step: (...args: Parameters<Run["step"]>) => run().step(...args),
      key: (name: string) => `${this.#held().trace}-${this.#held().task}/${name}`,
      spawn: (...args: Parameters<Run["spawn"]>) => run().spawn(...args),
      all: (awaited: Iterable<unknown>) => run().all(awaited),
      allSettled: (awaited: Iterable<unknown>) => run().allSettled(awaited),
      first: (awaited: Iterable<unknown>) => run().first(awaited),
      waitForSignal: (...args: Parameters<Run["waitForSignal"]>) => run().waitForSignal(...args),
      sleep: (name: string, ms: number) => run().sleep(name, ms),
      patched: (name: string) => run().patched(name),
      result: (name: string) => run().result(name),
      parse: (schema: Schema) => parseInput(job, schema),
    };
    const cancelling = { get: () => this.#run?.isCancelling ?? false };
    return Object.defineProperty(Object.assign(job, methods), "cancelling", cancelling) as TaskJob;
  }

  /** Runs the handler and commits its buffer. May return `Suspended` or throw `Stopped` early. */
  run<T>(handler: () => Promise<T>): Promise<T | Suspended> {
    return new Promise((resolve, reject) => {
      this.#onEnded = (end) => (end instanceof Suspended ? resolve(end) : reject(end));
      this.#toEnd(handler).then(resolve, reject);
    });
  }

  async #toEnd<T>(handler: () => Promise<T>): Promise<T> {
    const { lease } = this;
    // Such a handler is checked even if it asks for nothing.
    if (lease && lease.attempt > 1 && (lease.isStrict || lease.isCheck)) this.#started();

    let value;
    try {
      value = await handler();
    } catch (error) {
      this.#hasEnded = true;
      // The handler's error says more than a failure to write.
      await this.#run?.finish({ error }).catch(() => undefined);
      throw error;
    }
    this.#hasEnded = true;
    await this.#run?.finish();
    return value;
  }

  #held(): HeldLease {
    if (this.lease) return this.lease;
    throw new PermanentError("a call has no journal, so workflow methods need a submitted task");
  }

  #started(): Run {
    if (this.#run) return this.#run;
    this.#run = new Run(this.link, this.#held(), this.signal, {
      onSuspended: () => this.#onEnded?.(new Suspended()),
      onStopped: (error) => this.#onEnded?.(new Stopped(error)),
      warn: (message) => this.link.warn(message),
    });
    // A callback that outlives the handler must start nothing.
    if (this.#hasEnded) this.#run.finish({ error: undefined }).catch(() => undefined);
    return this.#run;
  }
}

function parseInput(job: RunningJob, schema: Schema): unknown {
  try {
    checkSchema("schema", schema);
  } catch (error) {
    // The next attempt would repeat the bad argument.
    throw new PermanentError((error as Error).message);
  }

  let input;
  try {
    input = job.json();
  } catch (cause) {
    throw new PermanentError(`the input is not JSON: ${(cause as Error).message}`);
  }
  return validated(schema, input, "the input");
}

/** Gives a job its workflow methods, and ends the attempt when its task suspends. */

import { PermanentError } from "../errors.js";
import type { Link } from "../worker/link.js";
import type { Workflow } from "./api.js";
import type { HeldLease } from "./journal.js";
import { Run } from "./run.js";

/** Ends an attempt without a report. It is also the reason of the job's signal. */
export class Suspended extends Error {
  override name = "Suspended";

  constructor() {
    super("the task is suspended until its wait is met");
  }
}

export class Scope {
  // Created by the first workflow method, so that other jobs pay nothing for it.
  #run?: Run;
  #onSuspended?: () => void;
  #onDeferred?: (outage: Error) => void;
  #hasEnded = false;

  /** A call has no `lease`. */
  constructor(
    private readonly link: Link,
    private readonly lease: HeldLease | undefined,
    private readonly signal: AbortSignal,
  ) {}

  methods(): Workflow {
    return {
      step: (...args) => this.#started().step(...args) as Promise<never>,
      key: (name) => `${this.#held().trace}-${this.#held().task}/${name}`,
      spawn: (...args) => this.#started().spawn(...args),
      all: (children) => this.#started().all(children),
      allSettled: (children) => this.#started().allSettled(children),
      first: (children) => this.#started().first(children),
      waitForSignal: (name: string, options?: { timeoutMs?: number }) =>
        this.#started().waitForSignal(name, options) as Promise<never>,
      sleep: (name, ms) => this.#started().sleep(name, ms),
      result: (name) => this.#started().result(name),
    };
  }

  /**
   * Runs the handler, and commits what it leaves buffered. Returns early if the task suspends, and
   * throws early if a blob is unavailable.
   */
  run<T>(handler: () => Promise<T>): Promise<T | Suspended> {
    return new Promise((resolve, reject) => {
      this.#onSuspended = () => resolve(new Suspended());
      this.#onDeferred = reject;
      this.#toEnd(handler).then(resolve, reject);
    });
  }

  async #toEnd<T>(handler: () => Promise<T>): Promise<T> {
    let value;
    try {
      value = await handler();
    } catch (error) {
      this.#hasEnded = true;
      // The handler's error says more than a failure to write.
      await this.#run?.finish(false).catch(() => undefined);
      throw error;
    }
    this.#hasEnded = true;
    await this.#run?.finish(true);
    return value;
  }

  #held(): HeldLease {
    if (this.lease) return this.lease;
    throw new PermanentError("a call has no journal, so workflow methods need a submitted task");
  }

  #started(): Run {
    if (this.#run) return this.#run;
    const onSuspended = () => this.#onSuspended?.();
    const onDeferred = (outage: Error) => this.#onDeferred?.(outage);
    this.#run = new Run(this.link, this.#held(), this.signal, onSuspended, onDeferred);
    // A callback that outlives the handler must start nothing.
    if (this.#hasEnded) this.#run.finish(false).catch(() => undefined);
    return this.#run;
  }
}

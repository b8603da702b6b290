/** The worker's public face: its settings, its handlers and its signals. */

import { randomBytes } from "node:crypto";
import { hostname } from "node:os";

import { Client } from "./client.js";
import { QuorateError } from "./errors.js";
import type { Handler } from "./job.js";
import type { WorkerOptions } from "./options.js";
import { Runner } from "./runner.js";

/** An agent that serves tasks, calls and broadcasts with the functions given to `task`. */
export class Worker {
  readonly name: string;
  readonly #options: WorkerOptions;
  readonly #handlers = new Map<string, Handler>();
  #runner?: Runner;

  constructor(options: WorkerOptions = {}) {
    const { name, concurrency = 1 } = options;
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new QuorateError("`concurrency` must be a whole number of at least 1", "invalid");
    }
    this.name =
      name ?? `${hostname().slice(0, 40)}-${process.pid}-${randomBytes(2).toString("hex")}`;
    this.#options = options;
  }

  /** Makes a function the handler of a capability. */
  task(capability: string, handler: Handler): this {
    if (this.#handlers.has(capability)) {
      throw new QuorateError(`the capability "${capability}" already has a handler`, "invalid");
    }
    this.#handlers.set(capability, handler);
    return this;
  }

  /**
   * Serves until `stop`, SIGTERM or SIGINT, and then drains. If a signal stopped the worker and a
   * handler ignores its cancellation, the process exits a second after this method returns.
   */
  async run({ handleSignals = true } = {}): Promise<void> {
    if (this.#handlers.size === 0) {
      throw new QuorateError("the worker has no handler; add one with `task`", "invalid");
    }
    if (this.#runner) throw new QuorateError("the worker is already running", "invalid");
    const client = new Client(this.#options);
    const runner = (this.#runner = new Runner(client, this.name, this.#handlers, this.#options));
    const signals = handleSignals ? ["SIGTERM", "SIGINT"] : [];
    let signalled = false;
    const onSignal = () => {
      signalled = true;
      runner.stop();
    };
    for (const signal of signals) process.on(signal, onSignal);
    try {
      await runner.run();
    } finally {
      for (const signal of signals) process.off(signal, onSignal);
      this.#runner = undefined;
      client.close();
      if (signalled && runner.busy) setTimeout(() => process.exit(), 1_000).unref();
    }
  }

  /** Starts the drain. A second call cancels the jobs that still run. */
  stop(): void {
    this.#runner?.stop();
  }
}

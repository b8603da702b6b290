/** The worker's public face: its settings and its handlers. */

import { hostname } from "node:os";

import { invalid, noOtherOptions, timeLimit } from "./checks.js";
import { Client } from "./client.js";
import { type Config, resolve } from "./config.js";
import type { Settings } from "./core/messages.js";
import { QuorateError } from "./errors.js";
import type { OnFailure, SessionOptions, TaskOptions, WorkerOptions } from "./options.js";
import type { Metrics } from "./records.js";
import { type Profile, profileOf } from "./routing.js";
import { checkSchema } from "./schema.js";
import type { EmittingJob, SessionJob } from "./session/api.js";
import { turnHandler } from "./session/message.js";
import { uniqueId } from "./unique.js";
import { programFrames } from "./worker/call-sites.js";
import { handlerSettings, type Registered } from "./worker/handlers.js";
import { hosting } from "./worker/hosting.js";
import { MetricsReporter, MetricsSource } from "./worker/metrics.js";
import { currentOrigin, type Origin, takeOver } from "./worker/reloads.js";
import { checkReplay } from "./worker/replay-check.js";
import { Runner } from "./worker/runner.js";
import { StopSignals } from "./worker/signals.js";
import { Code } from "./worker/version.js";
import type { ReplayProblem } from "./workflow/api.js";

// The API's limit on a version.
const VERSION_BYTES_MAX = 128;
const DRAIN_TIMEOUT_MS = 600_000;

/** An agent that serves tasks, calls and broadcasts with the functions given to `task`. */
export class Worker {
  readonly #givenName?: string;
  readonly #options: WorkerOptions;
  readonly #profile: Profile;
  readonly #metrics: MetricsSource;
  readonly #handlers = new Map<string, Registered>();
  readonly #code = new Code();
  // A hosted worker has none: its version is its deployment's digest, and it is never reloaded.
  readonly #origin?: Origin;
  #defaultName?: { pid: number; name: string };
  #runner?: Runner;

  constructor(options: WorkerOptions = {}) {
    const { concurrency = 1 } = options;
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new QuorateError("`concurrency` must be a whole number of at least 1", "invalid");
    }
    checkVersion(options.version);
    checkOnFailure(options.onFailure);
    timeLimit("drainTimeoutMs", options.drainTimeoutMs);

    this.#givenName = options.name;
    this.#options = options;
    this.#profile = profileOf(options);
    this.#metrics = new MetricsSource(options.metrics);
    this.#origin = hosting.serve ? undefined : currentOrigin();
    this.#code.addCallers(this.#origin?.frames ?? []);
  }

  /** The agent's name. A default one is made on first use, so that clones of a process differ. */
  get name(): string {
    const { pid } = process;
    if (this.#defaultName?.pid !== pid) {
      const name = `${hostname().slice(0, 40)}-${pid}-${uniqueId().slice(0, 8)}`;
      this.#defaultName = { pid, name };
    }
    return this.#givenName ?? this.#defaultName.name;
  }

  /** Makes a function the handler of a capability. The type `Handler` says what it may return. */
  task(
    capability: string,
    handler: (job: EmittingJob) => unknown,
    options: TaskOptions = {},
  ): this {
    // A caller such as `forEach` may pass a further argument that is no options.
    const { strict, stepRetries = 0, onFailure } = Object(options) as TaskOptions;
    checkOnFailure(onFailure);
    if (!Number.isInteger(stepRetries) || stepRetries < 0) {
      throw invalid("stepRetries", "a whole number", stepRetries);
    }
    if (typeof handler !== "function") throw invalid("handler", "a function", handler);
    if (this.#handlers.has(capability)) {
      throw new QuorateError(`the capability "${capability}" already has a handler`, "invalid");
    }

    this.#handlers.set(capability, {
      handler,
      strict: strict !== false,
      stepRetries,
      onFailure: onFailure ?? this.#options.onFailure,
    });
    this.#code.addHandler(capability, handler);
    if (this.#origin) this.#code.addCallers(programFrames());
    return this;
  }

  /**
   * Makes a function the handler of a capability's sessions. It gets one message of a session at a
   * time, decoded from JSON or as a string. A call, or a task that is no turn, fails.
   */
  session<Message = unknown>(
    capability: string,
    handler: (job: SessionJob, message: Message) => unknown,
    options: SessionOptions<Message> = {},
  ): this {
    const { schema, strict, stepRetries, onFailure, ...others } = options;
    noOtherOptions("session", others);
    if (schema !== undefined) checkSchema("schema", schema);
    if (typeof handler !== "function") throw invalid("handler", "a function", handler);

    this.task(capability, turnHandler(handler, schema), { strict, stepRetries, onFailure });
    this.#code.addHandler(capability, handler);
    return this;
  }

  /**
   * Replaces all of the worker's metrics, and returns at once. The worker reports these values
   * about once a second until the next call. Use it only in a worker that has no `metrics`
   * function.
   */
  reportMetrics(metrics: Metrics): void {
    this.#metrics.set(metrics);
  }

  /**
   * Replays the cluster's waiting and paused runs against this worker's handlers, which need not
   * serve. Returns each run that would diverge, skip a wait, start new steps in its past, or emit
   * more or fewer events there. No step runs and nothing is written, but code outside steps does
   * run. `timeoutMs` limits each replay, by default to a minute.
   */
  async checkReplay(options: { timeoutMs?: number } = {}): Promise<ReplayProblem[]> {
    const { timeoutMs, ...others } = options;
    noOtherOptions("checkReplay", others);
    if (this.#handlers.size === 0) {
      throw new QuorateError("the worker has no handler; add one with `task`", "invalid");
    }

    const limitMs = wholeMs(timeLimit("timeoutMs", timeoutMs) ?? 60_000);
    const client = new Client(this.#options);
    try {
      return await checkReplay(client, this.#handlers, this.#options.logger ?? console, limitMs);
    } finally {
      client.close();
    }
  }

  /**
   * Serves until `stop`, SIGTERM or SIGINT, and then drains. If a signal stopped the worker and a
   * handler ignores its cancellation, the process exits a second after this method returns.
   *
   * The worker also drains and returns when it is replaced: by a newer registration of its name, or
   * by the worker that its module creates when it is evaluated again, as under `next dev`.
   *
   * An uncaught exception or unhandled rejection in code that a running handler started fails only
   * that attempt, aborts its `signal` and frees its slot, once its running steps are recorded. Any
   * other, including one that comes after its job has ended, is left to Node.js, which by default
   * ends the process.
   */
  async run({ handleSignals = true } = {}): Promise<void> {
    if (this.#handlers.size === 0) {
      throw new QuorateError("the worker has no handler; add one with `task`", "invalid");
    }
    if (this.#runner) throw new QuorateError("the worker is already running", "invalid");
    if (hosting.serve) {
      const definition = { handlers: this.#handlers, options: this.#options, profile: this.#profile };
      return hosting.serve(definition);
    }

    const config = resolve(this.#options);
    const settings = this.#settings(config);
    const ended = new AbortController();
    const runner = this.#newRunner(config, ended.signal);
    this.#runner = runner;

    const predecessors = takeOver({
      origin: this.#origin ?? currentOrigin(),
      name: this.name,
      scope: JSON.stringify([config.urls, { namespace: config.namespace }]),
      capabilities: [...this.#handlers.keys()],
      yield: (reason) => runner.giveWay(`the worker ${this.name} drains and stops, because ${reason}`),
      ended: new Promise((resolve) => ended.signal.addEventListener("abort", resolve)),
    });

    const signals = handleSignals ? new StopSignals(() => this.stop()) : undefined;
    try {
      await predecessors;
      await runner.run(settings);
    } finally {
      signals?.close();
      this.#runner = undefined;
      ended.abort();
      if (signals?.received && runner.isBusy) setTimeout(() => process.exit(), 1_000).unref();
    }
  }

  /** Starts the drain. A second call cancels the jobs that still run. */
  stop(): void {
    this.#runner?.stop();
  }

  /** The runner reports the metrics from its first registration until `ended`. */
  #newRunner(config: Config, ended: AbortSignal): Runner {
    let reporting: Promise<unknown> | undefined;
    const onRegistered = () => {
      reporting ??= new MetricsReporter(runner, this.#metrics).run(ended).catch(() => undefined);
    };

    const logger = this.#options.logger ?? console;
    const runner = new Runner(config, this.#handlers, logger, { onRegistered });
    return runner;
  }

  #settings({ namespace }: Config): Settings {
    const { concurrency = 1, queues, swarms, calls = true, standbyFor, version } = this.#options;
    const registration = {
      namespace,
      name: this.name,
      capabilities: [...this.#handlers.keys()],
      slots: concurrency,
      queues,
      swarms,
      calls,
      standby_for: standbyFor,
    };

    const drainMs = timeLimit("drainTimeoutMs", this.#options.drainTimeoutMs) ?? DRAIN_TIMEOUT_MS;
    const drain_timeout_ms = drainMs === Infinity ? undefined : wholeMs(drainMs);
    return {
      handlers: handlerSettings(this.#handlers),
      version: version ?? this.#code.version(),
      service: { registration, profile: this.#profile, drain_timeout_ms },
    };
  }
}

function wholeMs(ms: number): number {
  return Math.min(Math.ceil(ms), Number.MAX_SAFE_INTEGER);
}

function checkVersion(version: unknown): void {
  if (version === undefined) return;

  const isText = typeof version === "string" && /^[^\p{Control}\p{Surrogate}]+$/u.test(version);
  if (isText && Buffer.byteLength(version) <= VERSION_BYTES_MAX) return;
  throw invalid("version", `1 to ${VERSION_BYTES_MAX} bytes without control characters`, version);
}

function checkOnFailure(onFailure: OnFailure | undefined): void {
  if (onFailure === undefined || onFailure === "pause" || onFailure === "fail") return;
  throw invalid("onFailure", '"pause" or "fail"', onFailure);
}

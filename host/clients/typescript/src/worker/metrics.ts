/** A worker's metrics: checks them, collects them and reports them. */

import { invalid, isPlainObject } from "../checks.js";
import { QuorateError } from "../errors.js";
import type { WorkerOptions } from "../options.js";
import { describe } from "../problems.js";
import type { Metrics } from "../records.js";
import { sleep } from "../time.js";
import type { Runner } from "./runner.js";

// The API's limits.
const METRICS_MAX = 16;
const NAME = /^[A-Za-z0-9_.:/-]{1,48}$/;
// The age at which a node marks a report as stale.
const STALE_AFTER_MS = 10_000;

// The time between reports.
const PERIOD_MS = 1_000;

/** Returns a copy for the API, in which a value that is not finite is `null`. */
function checked(metrics: unknown): Metrics {
  if (!isPlainObject(metrics)) throw invalid("metrics", "an object of numbers", metrics);

  const pairs = Object.entries(metrics).filter(([, value]) => value !== undefined);
  if (pairs.length > METRICS_MAX) {
    const message = `too many metrics: ${pairs.length}; the limit is ${METRICS_MAX}`;
    throw new QuorateError(message, "invalid");
  }

  const values = pairs.map(([name, value]): [string, number | null] => {
    if (!NAME.test(name)) {
      const expected = "named with 1 to 48 letters, digits, `_`, `.`, `:`, `/` and `-`";
      throw invalid("metrics", expected, name);
    }
    if (value !== null && typeof value !== "number") {
      throw invalid(`metrics.${name}`, "a number", value);
    }
    return [name, Number.isFinite(value) ? value : null];
  });
  return Object.fromEntries(values);
}

/** A worker's callback, or else the values that were set last. */
export class MetricsSource {
  readonly #callback: WorkerOptions["metrics"];
  #latest?: Metrics;

  constructor(callback: WorkerOptions["metrics"]) {
    this.#callback = callback ?? undefined;
    if (this.#callback !== undefined && typeof callback !== "function") {
      throw invalid("metrics", "a function that returns the metrics", callback);
    }
  }

  set(metrics: Metrics): void {
    if (this.#callback) {
      const message = "the worker has a `metrics` callback; use either that or `reportMetrics`";
      throw new QuorateError(message, "invalid");
    }
    this.#latest = checked(metrics);
  }

  async read(): Promise<Metrics | undefined> {
    const callback = this.#callback;
    return callback ? checked(await callback()) : this.#latest;
  }
}

/** Sends a worker's metrics about once a second. No failure ends it. */
export class MetricsReporter {
  // The kinds of failures that have been logged. Each would otherwise repeat every second.
  readonly #logged = new Set<string>();

  constructor(
    private readonly runner: Runner,
    private readonly source: MetricsSource,
  ) {}

  /** Reports until `signal` aborts, and then throws its reason. */
  async run(signal: AbortSignal): Promise<never> {
    for (;;) {
      const metrics = await this.#collect(signal);
      if (metrics) this.runner.send({ metrics });
      await sleep(PERIOD_MS, signal);
    }
  }

  async #collect(signal: AbortSignal): Promise<Metrics | undefined> {
    const warn = (kind: string, message: string) => {
      if (!signal.aborted) this.#logOnce(kind, `the metrics callback ${message}`);
    };
    const slow = `has not returned for ${STALE_AFTER_MS / 1_000} s`;
    // A callback that hangs must not keep the process alive.
    const overdue = setTimeout(() => warn("slow", slow), STALE_AFTER_MS).unref();

    try {
      return await this.source.read();
    } catch (error) {
      warn(error instanceof Error ? error.name : "thrown", `failed: ${describe(error)}`);
      return undefined;
    } finally {
      clearTimeout(overdue);
    }
  }

  #logOnce(kind: string, message: string): void {
    if (this.#logged.has(kind)) return;

    this.#logged.add(kind);
    this.runner.warn(`${message}; repeats are not logged`);
  }
}

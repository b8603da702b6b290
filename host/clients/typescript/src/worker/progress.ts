import { checkProgress } from "../job.js";
import type { LazyAbort } from "../lazy-abort.js";
import { isFinal } from "../persist.js";
import { clip } from "../summary.js";

const INTERVAL_MS = 200;
const NOTE_BYTES_MAX = 256;

interface Report {
  done_ppm: number;
  note: string;
}

/** Sends a task's latest progress in the background until `ended`. */
export class ProgressReporter {
  #latest?: { done: number; note: string };
  #request?: Promise<void>;
  #pause?: NodeJS.Timeout;
  #isRefused = false;

  constructor(
    private readonly send: (report: Report) => Promise<void>,
    private readonly ended: LazyAbort,
  ) {}

  report(done: number, note = ""): void {
    checkProgress(done, note);
    this.#latest = { done, note };
    if (!this.#pause) this.#sendLatest();
  }

  /** Sends the latest value without the usual pause, and waits for the answer. */
  async flush(): Promise<void> {
    await this.#request;
    this.#sendLatest();
    await this.#request;
  }

  #sendLatest(): void {
    clearTimeout(this.#pause);
    this.#pause = undefined;
    const value = this.#latest;
    if (!value || this.#request || this.#isRefused || this.ended.isAborted) return;

    this.#latest = undefined;
    const note = clip(value.note, NOTE_BYTES_MAX);
    this.#request = this.send({ done_ppm: Math.round(value.done * 1_000_000), note })
      .catch((error: unknown) => {
        // A final error means that the lease has ended.
        this.#isRefused = isFinal(error);
        this.#latest ??= value;
      })
      .then(() => {
        this.#request = undefined;
        this.#pause = setTimeout(() => this.#sendLatest(), INTERVAL_MS).unref();
      });
  }
}

/** The workflow methods of one attempt: replays what the journal has, and records the rest. */

import { AsyncLocalStorage } from "node:async_hooks";
import { setMaxListeners } from "node:events";
import { setImmediate } from "node:timers/promises";

import { duration, invalid, noOtherOptions } from "../checks.js";
import { PermanentError } from "../errors.js";
import { stringify } from "../json.js";
import type { SpawnOptions, StepOptions } from "../options.js";
import type { EntryKind, JournalEntry } from "../records.js";
import { checkSubmitOptions, taskFields } from "../submit.js";
import { encode, fromInline, type Inline, Payload } from "../values.js";
import { summaryOf } from "../worker/failure.js";
import { BlobUnavailable, type Link } from "../worker/link.js";
import { CancelledError, ChildFailedError, ChildResult, StepFailedError } from "./api.js";
import type { Child } from "./api.js";
import { type Addition, type HeldLease, Journal } from "./journal.js";
import { decodeResult, encodeResult, retryPlan, runWithRetries } from "./step.js";
import { Waits } from "./waits.js";

const [CANCEL, INTERRUPTED] = ["$cancel", "$interrupted"];
// The API's limit on a name.
const NAME_BYTES_MAX = 256;
// The results that one wait fetches at a time, each of which may be a blob.
const FETCHES_MAX = 8;

/** The step whose function is running. */
const currentStep = new AsyncLocalStorage<{ run: Run; name: string }>();

export class Run {
  readonly #journal: Journal;
  readonly #waits: Waits;
  readonly #names = new Set<string>();
  readonly #children = new WeakSet<Child>();
  // Abort when the lease has ended, and when the lease or the handler has ended.
  readonly #lost = new AbortController();
  readonly #ended = new AbortController();
  // Failures that were thrown to the handler, which may not have caught them. The first `#kept` are
  // in the journal or its buffer.
  readonly #thrown: Addition[] = [];
  #kept = 0;
  #wasInterrupted = false;
  #isOver = false;

  /**
   * `onSuspended` is called once the lease may have ended in a suspension, and `onDeferred` once
   * the task has to be deferred and its running steps are recorded.
   */
  constructor(
    link: Link,
    private readonly lease: HeldLease,
    signal: AbortSignal,
    onSuspended: () => void,
    private readonly onDeferred: (outage: BlobUnavailable) => void,
  ) {
    setMaxListeners(0, this.#lost.signal, this.#ended.signal);
    const suspended = () => {
      this.#isOver = true;
      onSuspended();
    };
    const notify = (entry: JournalEntry) => this.#waits.notify(entry);
    this.#journal = new Journal(link, lease, this.#lost.signal, notify);
    this.#waits = new Waits(this.#journal, suspended);
    const stop = () => {
      // A renewal may learn of the suspension before the write's answer arrives.
      if (this.#journal.isSuspending) suspended();
      this.#lost.abort(signal.reason);
      this.#ended.abort(signal.reason);
      this.#waits.rejectAll(signal.reason);
      void this.#waits.close();
    };
    if (signal.aborted) stop();
    else signal.addEventListener("abort", stop);
  }

  /** Records the steps that still run, and what is buffered, after the handler has ended. */
  async finish(succeeded: boolean): Promise<void> {
    this.#isOver = true;
    this.#ended.abort(new Error("the handler has ended"));
    if (succeeded) this.#keepFailures();
    await this.#waits.close();
    await this.#journal.flush();
  }

  step(name: string, body: () => unknown, options: StepOptions = {}): Promise<unknown> {
    return this.#operation(() => this.#waits.during(this.#step(name, body, options)));
  }

  async #step(name: string, body: () => unknown, options: StepOptions): Promise<unknown> {
    const plan = checked("step", name, () => retryPlan(body, options));
    await this.#begin(name);
    const entry = this.#journal.entry(name, "step");
    if (entry?.error !== undefined) throw new StepFailedError(name, entry.error);
    if (entry) return decodeResult(name, await this.#journal.value(entry));
    while (this.#journal.holdsSteps) await this.#journal.flush();
    this.#check();
    this.#interrupt([name]);
    const started = performance.now();
    const took = () => ({ took_ms: Math.round(performance.now() - started) });
    let data;
    try {
      const run = () => runWithRetries(body, plan, this.#ended.signal);
      data = encodeResult(name, await currentStep.run({ run: this, name }, run));
    } catch (cause) {
      this.#check();
      const error = summaryOf(cause);
      this.#thrown.push({ name, kind: "step", fields: { error, ...took() } });
      throw new StepFailedError(name, error, { cause });
    }
    await this.#journal.record({ name, kind: "step", fields: took(), data });
    return decodeResult(name, data);
  }

  spawn(
    name: string,
    capability: string | readonly string[],
    input?: unknown,
    options: SpawnOptions = {},
  ): Child {
    const addition = checked("child", name, (): Addition => {
      const { detached, ...settings } = options;
      if ("key" in settings) noOtherOptions("spawn", { key: settings.key });
      checkSubmitOptions("spawn", settings);
      const { data, contentType } = encode(input);
      // The handler may change its arguments before they are sent.
      const task = stringify({ content_type: contentType, ...taskFields(capability, settings) });
      const fields = JSON.parse(task) as object;
      return { name, kind: "child", fields, detached, data: Buffer.from(data) };
    });
    if (!this.#isOver) {
      this.#claim(name);
      this.#keepFailures();
      this.#journal.add(addition);
    }
    const child: Child = { name, then: (...callbacks) => this.first([child]).then(...callbacks) };
    this.#children.add(child);
    return child;
  }

  all(children: Iterable<Child>): Promise<ChildResult[]> {
    return this.#operation(async () => this.#results(await this.#join(children, true)));
  }

  allSettled(children: Iterable<Child>): Promise<PromiseSettledResult<ChildResult>[]> {
    return this.#operation(async () => {
      const entries = await this.#join(children, true);
      const results = await this.#results(entries.filter(({ error }) => error === undefined));
      const values = results.values();
      return entries.map((entry) =>
        entry.error === undefined
          ? { status: "fulfilled", value: values.next().value as ChildResult }
          : { status: "rejected", reason: this.#childFailure(entry) },
      );
    });
  }

  first(children: Iterable<Child>): Promise<ChildResult> {
    return this.#operation(async () => {
      const entries = await this.#join(children, false);
      if (entries.length === 0) throw new PermanentError("`first` needs at least one child");
      const earliest = entries.reduce((one, other) => (other.seq < one.seq ? other : one));
      return (await this.#results([earliest]))[0] as ChildResult;
    });
  }

  waitForSignal(name: string, options: { timeoutMs?: number } = {}): Promise<Payload | undefined> {
    return this.#operation(async () => {
      const timeout_ms = checked("signal", name, () => {
        if (typeof options !== "object") throw invalid("options", "an object", options);
        const { timeoutMs, ...others } = options;
        noOtherOptions("waitForSignal", others);
        return timeoutMs === Infinity ? undefined : duration("timeoutMs", timeoutMs);
      });
      const entry = await this.#addAndWait(name, "signal", { signal: true, timeout_ms });
      return entry.timed_out ? undefined : this.#payload(entry);
    });
  }

  sleep(name: string, ms: number): Promise<void> {
    return this.#operation(async () => {
      const sleep_ms = checked("sleep", name, () => duration("ms", ms ?? NaN));
      await this.#addAndWait(name, "sleep", { sleep_ms });
    });
  }

  result(name: string): Promise<Payload> {
    return this.#operation(async () => {
      this.#claim();
      await this.#waits.during(this.#journal.load());
      const entry = this.#journal.entry(name, "dependency");
      if (entry?.value) return this.#payload(entry);
      throw new PermanentError(`the task has no dependency "${name}"; list it in \`after\``);
    });
  }

  /** Once the attempt is over, no outcome reaches the handler, so no `catch` can act on it. */
  #operation<T>(body: () => Promise<T>): Promise<T> {
    const isOver = () => this.#isOver || this.#journal.isSuspended;
    return new Promise((resolve, reject) => {
      if (isOver()) return;
      body().then(
        (value) => isOver() || resolve(value),
        (error: unknown) => {
          if (isOver()) return;
          if (error instanceof BlobUnavailable) this.#defer(error);
          else reject(error);
        },
      );
    });
  }

  /** Ends the attempt as a suspension does, so that no `catch` takes an outage for a failure. */
  #defer(outage: BlobUnavailable): void {
    // The next attempt repeats whatever cannot be written now.
    const deferred = () => this.onDeferred(outage);
    this.finish(false).then(deferred, deferred);
  }

  #check(): void {
    this.#journal.check();
    if (this.#isOver) throw new Error("the attempt has ended");
  }

  #claim(name?: string): void {
    this.#check();
    const step = currentStep.getStore();
    if (step?.run === this) {
      throw new PermanentError(
        `the step "${step.name}" calls a workflow method, which a replay would skip; ` +
          "call it in the handler",
      );
    }
    if (name === undefined) return;
    if (this.#names.has(name)) {
      throw new PermanentError(`the name "${name}" is used twice; in a loop, add the index`);
    }
    this.#names.add(name);
  }

  async #begin(name?: string): Promise<void> {
    this.#claim(name);
    const thrown = this.#thrown.length;
    if (thrown > this.#kept) {
      // The failure of another branch may still be on its way out of the handler.
      await this.#waits.during(setImmediate());
      this.#check();
      this.#keepFailures(thrown);
    }
    if (this.lease.attempt > 1) await this.#waits.during(this.#journal.load());
  }

  /** A handler that goes on has caught its failures, so later attempts must get them too. */
  #keepFailures(count = this.#thrown.length): void {
    for (const failure of this.#thrown.slice(this.#kept, count)) this.#journal.add(failure);
    this.#kept = Math.max(this.#kept, count);
  }

  async #join(children: Iterable<Child>, needsAll: boolean): Promise<JournalEntry[]> {
    const listed = Symbol.iterator in Object(children) ? [...children] : undefined;
    if (!listed?.every((child) => this.#children.has(child))) {
      throw new PermanentError("expected a list of the children that `job.spawn` has returned");
    }
    await this.#begin();
    const names = listed.map(({ name }) => name);
    return this.#wait(names, "child", needsAll);
  }

  async #addAndWait(name: string, kind: EntryKind, fields: object): Promise<JournalEntry> {
    await this.#begin(name);
    this.#check();
    if (!this.#journal.entry(name, kind)) {
      this.#interrupt([name]);
      this.#journal.add({ name, kind, fields });
    }
    return (await this.#wait([name], kind, true))[0] as JournalEntry;
  }

  /** Returns the settled entries among `names`, in that order. */
  async #wait(names: string[], kind: EntryKind, needsAll: boolean): Promise<JournalEntry[]> {
    const settled = (name: string) => {
      const entry = this.#journal.entry(name, kind);
      return entry?.settled === undefined ? undefined : entry;
    };
    const isMet = (missing: string[]) =>
      missing.length === 0 || (!needsAll && missing.length < names.length);
    for (;;) {
      this.#check();
      const cancel = this.#journal.entry(CANCEL, "cancel");
      const late = cancel && names.filter((name) => (settled(name)?.seq ?? Infinity) > cancel.seq);
      if (late && !isMet(late)) this.#interrupt(late);
      const pending = names.filter((name) => !settled(name));
      if (isMet(pending)) return names.flatMap((name) => settled(name) ?? []);
      await this.#waits.park(pending, needsAll);
    }
  }

  /**
   * Throws if a graceful cancel applies here. `unmet` has a new entry's name, or the names that kept
   * a wait from being met before the cancel. The first identifies the place for later attempts.
   */
  #interrupt(unmet: string[]): void {
    if (this.#wasInterrupted || !this.#journal.entry(CANCEL, "cancel")) return;
    const recorded = this.#journal.entry(INTERRUPTED, "step")?.value as Inline | undefined;
    const place = recorded ? decodeResult(INTERRUPTED, fromInline(recorded)) : unmet[0];
    if (!unmet.includes(place as string)) return;
    this.#journal.add({ name: INTERRUPTED, kind: "step", data: encodeResult(INTERRUPTED, place) });
    this.#wasInterrupted = true;
    throw new CancelledError(`the task was cancelled at "${place}"`);
  }

  async #payload(entry: JournalEntry): Promise<Payload> {
    return new Payload(await this.#waits.during(this.#journal.value(entry)));
  }

  #childFailure({ name, task = "", error = "" }: JournalEntry): ChildFailedError {
    this.#thrown.push({ name, kind: "handled" });
    return new ChildFailedError(name, task, error);
  }

  async #results(entries: JournalEntry[]): Promise<ChildResult[]> {
    const failed = entries.filter(({ error }) => error !== undefined);
    if (failed.length > 0) throw failed.map((entry) => this.#childFailure(entry))[0];
    const fetch = async (entry: JournalEntry) =>
      new ChildResult(await this.#journal.value(entry), entry.name, entry.task ?? "");
    const results: ChildResult[] = [];
    while (results.length < entries.length) {
      const next = entries.slice(results.length, results.length + FETCHES_MAX);
      results.push(...(await this.#waits.during(Promise.all(next.map(fetch)))));
    }
    return results;
  }
}

/** Checks a name, and makes bad arguments permanent, because the next attempt would repeat them. */
function checked<T>(kind: EntryKind, name: unknown, checkArguments: () => T): T {
  try {
    const isName = typeof name === "string" && /^[^$]/.test(name);
    if (!isName || Buffer.byteLength(name) > NAME_BYTES_MAX) {
      throw invalid("name", `1 to ${NAME_BYTES_MAX} bytes of text that do not start with $`, name);
    }
    return checkArguments();
  } catch (error) {
    const label = typeof name === "string" ? ` "${name.slice(0, 80)}"` : "";
    throw new PermanentError(`the ${kind}${label} is invalid: ${(error as Error).message}`);
  }
}

/** Runs a handler so that, however it ends, only its attempt is affected. */

import type { JobNews, Raised, Start, Stop } from "../core/messages.js";
import type { Outbox, Poked } from "../core/outbox.js";
import { Port } from "../core/port.js";
import { ConflictError, TimedOutError } from "../errors.js";
import { Holder } from "../held.js";
import { checkProgress } from "../job.js";
import { LazyAbort } from "../lazy-abort.js";
import { libraryError } from "../permanence.js";
import type { EmittingJob } from "../session/api.js";
import { asTurn } from "../session/deadlock.js";
import { TurnState } from "../session/state.js";
import { clip } from "../summary.js";
import { type EndSpan, inHandlerSpan } from "../trace.js";
import { checkSize, encode } from "../values.js";
import { CancelledError, ChildFailedError, StepFailedError } from "../workflow/api.js";
import { Run } from "../workflow/run.js";
import type { Try } from "../workflow/tries.js";
import { detailsOf, raisedByHandler } from "./failure.js";
import { drain, isStreamed } from "./generator.js";
import type { Registered } from "./handlers.js";
import { makeJob } from "./job-methods.js";
import { type Owner, runAs } from "./strays.js";

// A cancelled handler that runs for longer is reported as stuck.
const STUCK_MS = 1_000;
// After an uncaught error, a running step may be waiting for the callback that threw.
const STEPS_AFTER_STRAY_MS = 10_000;
// The API's limit on a note of progress.
const NOTE_BYTES_MAX = 256;

export interface Surroundings {
  readonly outbox: Outbox;
  readonly urls: readonly string[];
  warn(message: string): void;
  onEnded(job: number): void;
}

type Outcome = { result: Uint8Array } | { error: unknown };

/** The reason of a job's signal when its task suspends. */
class Suspended extends Error {
  override name = "Suspended";

  constructor() {
    super("the task is suspended until its wait is met");
  }
}

export class Attempt implements Owner, Poked {
  readonly port: Port;
  readonly abort = new LazyAbort();
  readonly locks = new Holder();
  readonly state?: TurnState;
  // Created by the first workflow method, so that other jobs pay nothing for it.
  #run?: Run;
  #progress?: { done: number; note: string };
  // The handler's outcome. It is reported at the end of the turn, because Node.js finds a handler's
  // last unhandled rejections only after it has returned.
  #outcome?: Outcome;
  #isReported = false;
  // Set if the attempt ends with an error that the handler does not see.
  #failure?: { error: unknown };
  #isStopped = false;
  #hasEnded = false;
  #ownsStrays = true;
  #timer?: NodeJS.Timeout;
  #endSpan?: EndSpan;
  #endTurn?: () => void;

  constructor(
    private readonly surroundings: Surroundings,
    readonly registered: Registered,
    readonly facts: Start,
  ) {
    this.port = new Port(surroundings.outbox, facts.job, this);
    if (facts.session !== undefined) this.state = new TurnState(this.port);
  }

  get isTask(): boolean {
    return this.facts.token !== undefined;
  }

  /** Whether this is a replay for `checkReplay`. */
  get isCheck(): boolean {
    return this.facts.token === 0;
  }

  /** Whether the handler's own events and changes still count. */
  get isOpen(): boolean {
    return !this.#outcome && !this.#failure && !this.#isStopped;
  }

  get cancelling(): boolean {
    return this.#run?.acknowledgeCancel() ?? false;
  }

  get run(): Run {
    if (this.#run) return this.#run;
    if (!this.isTask) {
      throw libraryError("a call has no journal, so workflow methods need a submitted task");
    }

    this.#run = new Run(this);
    // A callback that outlives the handler must start nothing.
    if (!this.isOpen && !this.port.cancel) this.#run.freeze();
    return this.#run;
  }

  start(input: Uint8Array): void {
    const job = makeJob(this, input);
    const execute = (endSpan?: EndSpan) => {
      this.#endSpan = endSpan;
      void this.#execute(job);
    };
    const traced = () => runAs(this, undefined, () => inHandlerSpan(job, execute));

    const { namespace, capability, session } = this.facts;
    if (session === undefined) return traced();
    const spec = { namespace, capabilities: [capability], session };
    this.#endTurn = asTurn(this.surroundings.urls, spec, traced);
  }

  async #execute(job: EmittingJob): Promise<void> {
    let outcome: Outcome;
    try {
      const { handler } = this.registered;
      const value = await (this.isTask ? this.locks.run(() => handler(job)) : handler(job));

      const { data } = encode(isStreamed(value) ? await drain(value, this) : value);
      checkSize(data.byteLength);
      outcome = { result: data };

      if (this.#run) await this.#run.onReturned();
      if (this.state) await this.state.finish();
    } catch (error) {
      outcome = { error };
      await this.#run?.onThrown();
      await this.state?.savesSent;
    }

    this.#outcome = outcome;
    this.#run?.freeze();
    this.port.poke();
  }

  progress(done: number, note = ""): void {
    checkProgress(done, note);
    if (!this.isTask) return;

    this.#progress = { done, note };
    this.port.poke();
  }

  onNews(news: JobNews, data: Uint8Array): void {
    switch (news.type) {
      case "stop":
        return this.#onStop(news);
      case "value":
      case "done":
      case "journal":
        return this.port.onAnswer(news, data);
      default:
        return this.#run?.onNews(news, data);
    }
  }

  onQuiet(): void {
    if (this.#hasEnded) return;
    if (this.#progress) this.#sendProgress(this.#progress);

    if (this.isOpen) return this.#reportQuiet();
    if (this.#outcome && !this.#isReported && !this.#isStopped) this.#report(this.#outcome);
    if (this.#mayEnd()) this.#end();
  }

  #sendProgress({ done, note }: { done: number; note: string }): void {
    this.#progress = undefined;
    const progress = { done_ppm: Math.round(done * 1_000_000), note: clip(note, NOTE_BYTES_MAX) };
    this.port.send({ progress });
  }

  #reportQuiet(): void {
    if (!this.port.takeReaction()) return;

    // Without a wait, the handler is busy with something outside the journal.
    const isWaiting = this.#run?.onQuiet() ?? this.port.hasRequests;
    if (isWaiting) this.port.send("quiet");
  }

  #report(outcome: Outcome): void {
    this.#isReported = true;
    if ("result" in outcome) this.port.send({ return: { result: this.port.attach(outcome.result) } });
    else this.port.send({ return: { failure: this.#raisedOf(outcome.error) } });
  }

  #raisedOf(error: unknown): Raised {
    return raisedByHandler(error, this.#run?.operationOf(error));
  }

  #mayEnd(): boolean {
    const hasTries = this.#run?.tries.areRunning ?? false;
    // A cancelled handler keeps its slot until it stops.
    if (this.port.cancel) return !hasTries && (this.#outcome ?? this.#failure) !== undefined;
    return this.#isStopped || (!hasTries && !this.#failure);
  }

  #end(): void {
    this.#hasEnded = true;
    clearTimeout(this.#timer);
    this.port.close();
    this.surroundings.onEnded(this.facts.job);

    const failure = this.#failure ?? (this.#outcome && "error" in this.#outcome && this.#outcome);
    this.#endSpan?.(failure || undefined);
    this.#endTurn?.();

    // The errors that come with a failure, such as those of abort listeners, are still the job's.
    if (failure || this.#isStopped) setImmediate(() => (this.#ownsStrays = false));
    else this.#ownsStrays = false;
  }

  /** Ends the attempt without the handler's knowledge, once its running steps are recorded. */
  fail(error: unknown, raised = this.#raisedOf(error)): void {
    if (this.#isReported || this.#isStopped) return;

    this.#isReported = true;
    this.#failure = { error };
    this.#run?.freeze();
    this.port.send({ fail: raised });
  }

  #onStop({ is_cancelled, is_timeout, error }: Stop): void {
    if (is_timeout) return this.cancel(new TimedOutError("the call's deadline has passed", "timeout"));
    if (is_cancelled && !this.isTask) return this.cancel(new Error("the caller no longer waits"));
    if (is_cancelled) return this.cancel(new ConflictError("the task's lease has ended", "conflict"));

    if (error !== undefined && !this.#outcome) this.#failure ??= { error: new Error(error) };
    this.#isStopped = true;
    this.#run?.freeze();
    this.port.poke();

    // A step that has lost a race may outlive a handler that has returned.
    if (this.#outcome && !this.#failure) return;
    this.#abort(this.#failure ? this.#failure.error : new Suspended());
  }

  /** The outcome is no longer wanted. */
  cancel(reason: unknown): void {
    if (this.#isStopped) return;
    this.#isStopped = true;

    this.port.onCancelled(reason);
    this.#abort(reason);
    this.#run?.onCancelled(reason);
    this.port.poke();

    // A checked replay holds no slot.
    if (!this.isCheck) this.#timer ??= setTimeout(() => this.#warnStuck(), STUCK_MS).unref();
  }

  #abort(reason: unknown): void {
    runAs(this, undefined, () => this.abort.abort(reason));
  }

  #warnStuck(): void {
    this.surroundings.warn(
      `job ${this.facts.id} was cancelled, but its handler is stuck and keeps its slot; ` +
        "make the handler stop when `job.signal` aborts",
    );
  }

  /** The handler is not awaited: the callback that threw was often the one that would end it. */
  onStray(error: unknown, step: Try | undefined): boolean {
    // A connection or timer that outlives its job may now serve another job, which would wait for
    // ever for the callback that threw.
    if (!this.#ownsStrays) return false;
    // A graceful cancel interrupts every branch, also one that nothing awaits.
    if (error instanceof CancelledError) return true;

    // The try that has left the error may never end.
    if (step && !this.port.cancel) this.#run?.tries.giveUp(step);

    const hasThrown = this.#outcome && "error" in this.#outcome;
    if (this.#isReported || this.#isStopped || hasThrown) {
      this.surroundings.warn(`job ${this.facts.id} left an uncaught error: ${detailsOf(error)}`);
    } else if (this.#run) {
      this.fail(error);
      this.#limitSteps(error, step);
    } else {
      this.#outcome = { error };
      this.#report(this.#outcome);
      this.#abort(error);
      this.port.poke();
    }
    return true;
  }

  #limitSteps(error: unknown, step: Try | undefined): void {
    // Such an error comes from a branch that nothing awaits yet, and keeps no step from ending.
    if (!step && (error instanceof StepFailedError || error instanceof ChildFailedError)) return;
    this.#timer = setTimeout(() => this.#run?.tries.giveUpAll(), STEPS_AFTER_STRAY_MS);
  }
}

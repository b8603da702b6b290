/**
 * Gives a handler its results one at a time, in an order that every replay can repeat.
 *
 * Whenever the handler is quiet, the scheduler does the first of these that applies:
 *
 * 1. It delivers the outcome with the lowest position among those that the handler waits for.
 * 2. It interrupts the handler, if a graceful cancel is pending and the handler has not diverged.
 * 3. It begins the entries that the journal lacks, unless the handler has diverged or is handed over.
 * 4. It suspends the task.
 *
 * A first run follows the same rules, so a replay is only a run that finds more in its journal.
 */

import type { Emitter, StepEvents } from "../events/emitter.js";
import { libraryError } from "../permanence.js";
import type { JournalEntry } from "../records.js";
import type { TurnState } from "../session/state.js";
import { TIMER_MS_MAX, waitAtMost } from "../time.js";
import { fromInline, type Inline, type Stored } from "../values.js";
import { CancelledError, ChildFailedError, StepFailedError } from "./api.js";
import { Cancellation } from "./cancellation.js";
import { BlobUnavailable, HandedOver } from "./deferrals.js";
import { DOUBT_STRICT_MS, DivergenceCheck } from "./divergence.js";
import { Doubt } from "./doubt.js";
import { Failures, isRetried } from "./failures.js";
import { Handover } from "./handover.js";
import { Diverged, note, RETRY, retryOf, showsWork } from "./history.js";
import type { HeldLease } from "./host.js";
import type { Journal } from "./journal.js";
import { LastWait } from "./last-wait.js";
import { NativeEvents } from "./native-events.js";
import { RUNNING } from "./notes.js";
import type { Operation, Wait } from "./operation.js";
import { Overrun } from "./overrun.js";
import { Saves } from "./saves.js";
import type { StateReads } from "./state-reads.js";
import { Steps } from "./steps.js";
import { UnobservedFailures } from "./unobserved.js";
import { Waits } from "./waits.js";
import { Watcher } from "./watcher.js";

const EMPTY: Stored = { text: "" };
// After an uncaught error, a running step may be waiting for the callback that threw.
const STEPS_AFTER_STRAY_MS = 10_000;

/** The ends of an attempt that leave the handler waiting for ever. */
export interface Ends {
  onSuspended(): void;
  onStopped(error: unknown): void;
  warn(message: string): void;
}

export class Scheduler {
  readonly cancellation: Cancellation;
  readonly overrun: Overrun;
  needsJournal: boolean;
  /** Whether no outcome reaches the handler any more. */
  hasEnded = false;
  readonly #waits = new Waits();
  readonly #native = new NativeEvents();
  readonly #unobserved: UnobservedFailures;
  readonly #doubt: Doubt;
  readonly #saves: Saves;
  readonly #handover: Handover;
  readonly #steps: Steps;
  readonly #failures: Failures;
  readonly #divergence: DivergenceCheck;
  readonly #watcher: Watcher;

  readonly #operations = new Map<string, Operation>();
  readonly #lastWait = new LastWait();
  // The operations that have yet to be compared with the journal, and those that it lacks.
  #unresolved: Operation[] = [];
  readonly #new = new Set<Operation>();
  // Set while the attempt only waits for what a handler that has returned has not awaited.
  #hasReturned = false;

  // The highest `seq` among the outcomes that the handler has got. It is the same in a replay.
  #place = 0;
  // When the handler last got a result or began a wait.
  #activeAt = performance.now();
  #isPoked = false;
  #isPaused = false;
  #isStopped = false;
  #alarm?: NodeJS.Timeout;
  #onQuiet?: () => void;

  constructor(
    private readonly journal: Journal,
    private readonly lease: HeldLease,
    private readonly emitter: Emitter,
    private readonly reads: StateReads,
    private readonly ends: Ends,
  ) {
    this.cancellation = new Cancellation(journal);
    this.overrun = new Overrun(lease.task, journal);
    const isReplay = lease.attempt > 1 || lease.isRepeat === true;
    // A turn may have been stopped before its first attempt.
    this.needsJournal = isReplay || lease.failureMode.pauses;
    this.#unobserved = new UnobservedFailures(lease.failureMode.mayPause);
    this.#doubt = new Doubt(isReplay);
    this.#saves = new Saves(journal, emitter, this.needsJournal);
    this.#handover = new Handover(lease);
    this.#steps = new Steps(journal, lease, emitter, this.#handover, this);
    this.#failures = new Failures(journal);
    this.#divergence = new DivergenceCheck(journal, lease, this.#native, {
      holdsFor: (ms) => this.#holdsUntil(this.#activeAt + ms),
      stop: (error) => this.stop(error),
      warn: (message) => ends.warn(message),
    });
    this.#watcher = new Watcher(journal, this.#waits, this.#failures, lease.runTimeoutMs, {
      poke: () => this.poke(),
      onSuspended: () => this.onSuspended(),
      onFailed: (error) => this.rejectAll(error),
    });
  }

  get hasExecutingStep(): boolean {
    return this.#steps.areExecuting;
  }

  /** Whether the attempt ends without the handler's outcome. */
  get isCutShort(): boolean {
    return this.#isStopped || this.journal.isSuspended;
  }

  /** Whether the handler's branches can still begin anything, or get an outcome. */
  get servesHandler(): boolean {
    return !this.hasEnded && !this.#hasReturned;
  }

  /** Whether the handler has been quiet since it asked for this operation. */
  hasSeen({ name }: Operation): boolean {
    return this.#operations.has(name);
  }

  /** Leaves the branches of a handler that has returned waiting for ever. Their steps still run. */
  onReturned(): void {
    const waits = [...this.#waits];
    this.#hasReturned = true;
    for (const wait of waits) {
      this.#waits.remove(wait);
      for (const operation of wait.operations) operation.isLeftBehind = operation.plan !== undefined;
    }
    this.abandon(waits);
  }

  save(state: TurnState): Promise<void> {
    return this.#saves.save(state, this.#place);
  }

  add(operation: Operation): void {
    this.#unresolved.push(operation);
    this.#native.onAsked(operation, this.#waits.size + this.#unobserved.size > 0);
  }

  addWait(wait: Wait): void {
    // Once the attempt is over, no outcome reaches the handler, so no `catch` can act on it.
    if (this.hasEnded || (this.#hasReturned && !wait.isAfterReturn)) return this.abandon([wait]);

    this.#waits.add(wait);
    this.#activeAt = performance.now();
    this.poke();
  }

  /** Takes back a wait that no branch needs. Returns false if the wait has already ended. */
  removeWait(wait: Wait): boolean {
    return this.#waits.remove(wait);
  }

  /** Goes on once every branch of the handler that can proceed has done so. */
  poke(): void {
    if (this.#isPoked || this.hasEnded) return;
    this.#isPoked = true;
    setImmediate(() => this.#advance());
  }

  onStateRead(): void {
    this.#activeAt = performance.now();
    this.poke();
  }

  onChanged(entries: readonly JournalEntry[]): void {
    this.cancellation.refresh();
    if (this.cancellation.isPending) {
      this.#steps.abortInterruptible(new CancelledError("the step was interrupted by a cancel"));
    }

    const { failureMode } = this.lease;
    failureMode.hasBegun ||= entries.some(showsWork);
    failureMode.isCancelling = this.cancellation.isRequested;

    this.#handover.onChanged(entries);
    for (const entry of entries) {
      const operation = this.#operations.get(retryOf(entry.name)?.[1] ?? entry.name);
      if (!operation || entry.settled === undefined) continue;
      if (operation.state === "backing-off" && operation.backoff === entry.name) {
        this.#renew(operation);
      } else if (operation.name === entry.name && operation.kind === entry.kind) {
        this.#take(operation, entry);
      }
    }
    this.poke();
  }

  onLeaseEnded(reason: unknown): void {
    this.#steps.abortInterruptible(reason);
    this.rejectAll(reason);
  }

  close(): void {
    this.#steps.stopWatching();
  }

  /** The journal can no longer be used, or the lease has ended. */
  rejectAll(error: unknown): void {
    if (this.hasEnded) return;
    this.#steps.stopRetrying();
    this.#new.clear();

    for (const wait of this.#waits) {
      this.#waits.remove(wait);
      // A `finally` block must not clean up under a step that is still running.
      void this.#steps
        .ended(wait.operations)
        .then(() => (this.hasEnded ? this.abandon([wait]) : wait.reject(error)));
    }
    this.#onQuiet?.();
  }

  onSuspended(): void {
    this.#freeze();
    this.ends.onSuspended();
  }

  /** Leaves the handler waiting for ever, so that no `catch` block acts on the attempt's end. */
  #freeze(): void {
    this.hasEnded = true;
    clearTimeout(this.#alarm);
    this.#watcher.cancelPoll();
    this.abandon([...this.#waits]);
    this.#onQuiet?.();
  }

  /** Releases the locks of branches that will wait for ever. A running step may rely on them. */
  abandon(waits: readonly Pick<Wait, "release">[]): void {
    void this.#steps.ended().then(() => waits.forEach((wait) => wait.release()));
  }

  /** Ends the attempt with this error, once the running steps are recorded. */
  stop(error: unknown): void {
    if (!this.#isStopped) this.#stopAfter(() => this.#steps.ended(), error);
  }

  /** If this is called several times, the first error whose steps have ended is reported. */
  #stopAfter(stepsEnded: () => Promise<void>, error: unknown): void {
    this.#isStopped = true;
    this.emitter.seal(this.#isLast(error) ? "last" : "retried");
    this.#freeze();

    // The next attempt repeats whatever cannot be written now.
    const report = () => this.ends.onStopped(error);
    this.#commit(stepsEnded)
      .then(() => this.#noteFailure(error))
      .then(report, report);
  }

  /**
   * Ends the attempt with an uncaught error, unless that can happen at once. `culprit` is the try
   * of a step that has left the error, which may therefore never end.
   */
  stopForStray(error: unknown, culprit: StepEvents | undefined): boolean {
    // Such an error comes from a branch that nothing awaits yet, and keeps no step from ending.
    if (!culprit && (error instanceof StepFailedError || error instanceof ChildFailedError)) {
      this.stop(error);
      return true;
    }

    const others = this.#steps.runningBeside(culprit);
    if (others.length === 0) return false;
    this.#stopAfter(() => waitAtMost(STEPS_AFTER_STRAY_MS, this.#steps.ended(others)), error);
    return true;
  }

  settle(operation: Operation): void {
    operation.state = "settled";
    this.#failures.onSettled(operation);
    this.#waits.onSettled(operation);
  }

  backOff(operation: Operation, timer: string): void {
    operation.backoff = timer;
    if (this.journal.entry(timer, "sleep")?.settled === undefined) operation.state = "backing-off";
    else this.#renew(operation);
  }

  /** Records the steps that still run, and what is buffered, after the handler has ended. */
  async finish(failure?: { error: unknown }): Promise<void> {
    if (this.cancellation.hasInterrupted) await this.#letBranchesCompensate(!failure);
    if (failure) this.emitter.seal(this.#isLast(failure.error) ? "last" : "retried");

    // Like any rejection that nothing handles, this fails the attempt.
    const forgotten = this.#unobserved.forgotten();
    const isExcused = failure || this.lease.isCheck || this.cancellation.hasInterrupted;
    if (forgotten && !isExcused && !this.hasEnded) this.stop(forgotten);

    if (!this.hasEnded) {
      this.#freeze();
      if (this.needsJournal) await this.journal.load();
      this.#resolve();
      await this.#beginTheRest(failure);
    }

    // No attempt follows a success, so none needs the result of a step that has lost a race.
    const isAwaited = ({ waits, isLeftBehind }: Operation) => waits.size > 0 || isLeftBehind;
    const awaited = failure ? undefined : this.#steps.running.filter(isAwaited);
    if (!this.#isStopped) await this.#commit(() => this.#steps.ended(awaited));
    if (!this.#isStopped && failure) await this.#noteFailure(failure.error);
    // `stop` reports the attempt's end, which the handler's own outcome must not overtake.
    if (this.#isStopped) await new Promise(() => undefined);
  }

  /** Writes what is buffered, once the steps that matter have ended. */
  async #commit(stepsEnded: () => Promise<void>): Promise<void> {
    this.#steps.stopRetrying();
    await stepsEnded();
    await this.#saves.ended;
    if (!this.lease.isCheck) await this.journal.flush();
  }

  /** Whether the events so far must be stored, because no attempt will emit them again by itself. */
  #isLast(thrown: unknown): boolean {
    // The events of code that has left its journal's path describe work that is not going to happen.
    if (thrown instanceof Diverged) return false;
    return !isRetried(thrown) || this.cancellation.isStop;
  }

  /** Tells the cluster which steps have failed without a record, and stores the last events. */
  async #noteFailure(thrown: unknown): Promise<void> {
    if (this.lease.isCheck) return;

    // The handler may have replaced the failure with an error of its own.
    const isStep = thrown instanceof StepFailedError;
    const culprit = isStep ? this.#operations.get(thrown.step) : this.#failures.raisedStep;
    const others = thrown instanceof CancelledError ? [] : this.#failures.takeNotes(culprit);
    // The cluster shows the last of these as the failing step.
    const notes = [...others, ...this.#failures.noteOf(culprit)];
    if (notes.length > 0 || this.#isLast(thrown)) await this.journal.storeLast(notes);
  }

  /** `Promise.all` throws its first `CancelledError` while the other branches still compensate. */
  async #letBranchesCompensate(hasSucceeded: boolean): Promise<void> {
    const matters = ({ operations }: Wait) =>
      !hasSucceeded || operations.some(({ kind }) => kind === "step");
    this.poke();
    while (
      !this.hasEnded &&
      (this.#isPoked || this.reads.arePending || this.#waits.some(matters))
    ) {
      await new Promise<void>((resolve) => (this.#onQuiet = resolve));
    }
  }

  /** A step that a branch is waiting for still runs, if the handler succeeds. */
  async #beginTheRest(failure?: { error: unknown }): Promise<void> {
    if (this.lease.isCheck) return this.#divergence.endCheck(undefined, failure);

    for (const operation of this.#new) {
      const isDue = operation.plan && !failure && operation.isWanted;
      if (!(isDue || operation.startsTask)) this.#new.delete(operation);
    }
    const [next] = this.#new;
    if (next && this.cancellation.isPending) {
      // Completing the task would report a success although a child or a turn never existed.
      const child = [...this.#new].find(({ startsTask }) => startsTask);
      return child && !failure ? this.stop(this.cancellation.error([], child.name)) : undefined;
    }
    if ((failure && !next) || this.#isStopped || !this.#divergence.mayEnd(next?.name)) return;
    if (this.#overruns()) return;

    this.#stage();
    await this.journal.flush();
    if (!this.#isStopped) this.#startSteps();
  }

  #advance(): void {
    this.#isPoked = false;
    this.#onQuiet?.();
    clearTimeout(this.#alarm);
    if (this.hasEnded || this.#isPaused || this.journal.isSuspending) return;
    if (this.reads.arePending) return;
    if (this.#waits.size === 0) return this.#native.onQuiet();
    if (this.needsJournal && !this.journal.isLoaded) return this.#pauseFor(this.journal.load());

    this.#resolve();
    if (this.hasEnded || this.#deliver()) return;

    this.#native.onQuiet();
    const isBlocked = this.cancellation.isPending ? this.#interrupt() : this.#begin();
    if (this.hasEnded || this.#isPaused || this.#isPoked || this.lease.isCheck) return;

    const maySuspend = isBlocked && !this.#steps.areRunning;
    this.#watcher.watch(maySuspend ? performance.now() - this.#activeAt : undefined);
  }

  /** Nothing is delivered until the request has ended. */
  #pauseFor(request: Promise<void>): void {
    this.#isPaused = true;
    void request
      .catch((error: unknown) =>
        error instanceof BlobUnavailable ? this.stop(error) : this.rejectAll(error),
      )
      .finally(() => {
        this.#isPaused = false;
        this.poke();
      });
  }

  /** Returns whether the deadline lies ahead. If so, the scheduler goes on then. */
  #holdsUntil(deadline: number): boolean {
    const ms = deadline - performance.now();
    if (ms > 0) this.#alarm = setTimeout(() => this.poke(), Math.min(Math.ceil(ms), TIMER_MS_MAX));
    return ms > 0;
  }

  /** Looks up what the handler has asked for since it was last quiet. */
  #resolve(): void {
    const unresolved = this.#unresolved;
    this.#unresolved = [];
    for (const operation of unresolved) if (operation.kind !== "patch") this.#lookUp(operation);
    for (const operation of unresolved) {
      if (operation.kind === "patch") this.#answerPatch(operation);
    }

    for (const wait of this.#waits.takeArrived()) this.#register(wait);
  }

  #lookUp(operation: Operation): void {
    const { name, kind } = operation;
    let entry;
    try {
      entry = this.journal.entry(name, kind);
      if (kind === "dependency" && !entry?.value) {
        throw libraryError(`the task has no dependency "${name}"; list it in \`after\``);
      }
    } catch (error) {
      operation.error = error as Error;
      operation.state = "settled";
      return kind === "child" ? this.stop(error) : undefined;
    }

    this.#operations.set(name, operation);
    const { history } = this.#divergence;
    history.onAsked(name);
    this.#native.onLookedUp(operation, entry ? undefined : history);
    if (entry) {
      operation.state = "pending";
      if (entry.settled !== undefined) this.#take(operation, entry);
      else operation.startTimer(entry.due && (entry.due - entry.created) / 1_000);
      return;
    }

    operation.tries = operation.plan ? history.tries(name) : 0;
    if (operation.plan) this.#doubt.onMissing(operation);
    if (operation.tries > 0) this.backOff(operation, `${RETRY}${operation.tries - 1}/${name}`);
    else this.#renew(operation);
  }

  #answerPatch(operation: Operation): void {
    const { isTrue, record } = this.#divergence.history.patched(operation.name);
    if (record) {
      this.#failures.keep();
      this.journal.add(record);
    }
    operation.isPatched = isTrue;
    operation.state = "settled";
  }

  #renew(operation: Operation): void {
    operation.state = "new";
    this.#new.add(operation);
  }

  #take(operation: Operation, entry: JournalEntry): void {
    if (operation.state === "settled") return;
    operation.take(entry);
    this.#new.delete(operation);
    this.settle(operation);
  }

  #register(wait: Wait): void {
    if (this.cancellation.interruptsAlone(wait)) {
      wait.interruption = this.cancellation.error();
      return this.#waits.meet(wait, []);
    }

    // An operation is dropped from `#new` while no branch waits for it.
    for (const operation of wait.operations) {
      if (operation.state === "new") this.#new.add(operation);
    }
    this.#waits.register(wait);
  }

  /** Returns whether the handler has to become quiet again before anything else happens. */
  #deliver(): boolean {
    const wait = this.#waits.next((operation) => this.cancellation.isLate(operation));
    if (!wait) return false;
    const { met = [] } = wait;
    if (this.#unobserved.takes(wait, met)) {
      this.#failures.onSetAside(met);
      this.#waits.remove(wait);
      this.poke();
      return true;
    }
    if (!this.#hasValues(wait, met)) return true;

    this.#failures.onDelivered(met);
    this.#doubt.onDelivered(met);
    this.#lastWait.onDelivered(met, this.#operations.size);
    const place = met.reduce((highest, operation) => Math.max(highest, operation.place), 0);
    this.#onDelivered(wait.interruption ? this.cancellation.seq : place);
    this.#waits.remove(wait);
    if (wait.interruption) wait.reject(wait.interruption);
    else wait.resolve();
    return true;
  }

  #onDelivered(place: number): void {
    if (place > this.#place) {
      this.#place = place;
      this.emitter.moveTo(place);
    }

    this.#native.onDelivered();
    this.#activeAt = performance.now();
    this.poke();
  }

  /** Fetches the values that are blobs. Later outcomes must not overtake them meanwhile. */
  #hasValues(wait: Wait, met: readonly Operation[]): boolean {
    if (wait.values) return true;
    const isNeeded = wait.takesFailures || !met.some(({ error }) => error);
    const payloads = met.map(({ entry, error }) => (isNeeded && !error && entry?.value) || EMPTY);
    if (payloads.some((payload) => "blob" in payload)) {
      this.#pauseFor(this.journal.values(payloads).then((values) => void (wait.values = values)));
      return false;
    }
    wait.values = payloads.map((payload) => fromInline(payload as Inline));
    return true;
  }

  /** Returns false, because the task must not suspend before the interruption. */
  #interrupt(): boolean {
    const { cancellation } = this;
    const waits = [...this.#waits];
    if (this.#steps.areRunning) {
      const isIdle = ({ met, pending }: Wait) =>
        met || [...pending].some((it) => it.state !== "running");
      if (this.#steps.areRecording || !waits.some(isIdle)) return false;
      if (this.#holdsUntil(cancellation.stepsDeadline)) return false;
    }

    const hasReachedPlace = cancellation.hasReachedPlace(waits);
    const isRepeat = hasReachedPlace && cancellation.recordedSeq !== undefined;
    if (!isRepeat && !this.#divergence.mayInterrupt(cancellation.recordedSeq)) return false;
    if (!hasReachedPlace && this.#holdsUntil(this.#activeAt + DOUBT_STRICT_MS)) return false;

    const loading = cancellation.loadAborted();
    if (loading) {
      this.#pauseFor(loading);
      return false;
    }

    this.#failures.keep();
    this.#failures.dropNotes();
    this.overrun.onInterrupted(waits, this.#operations.values());
    const isLate = (child: Operation) => cancellation.isLate(child);
    const inDoubt = this.#doubt.among(this.#operations.values(), isLate);
    cancellation.interrupt(waits, inDoubt, this.#lastWait.among(this.#operations.values()));
    for (const operation of this.#new) {
      if (operation.kind !== "child") continue;
      operation.error = new ChildFailedError(operation.name, "", "it was cancelled");
      operation.state = "settled";
    }
    this.#new.clear();

    this.#onDelivered(cancellation.seq);
    for (const wait of waits) {
      this.#waits.remove(wait);
      const error = cancellation.error(wait.operations);
      wait.reject(error);
      this.overrun.watch(error);
    }
    return false;
  }

  /** Returns whether nothing is left to begin, now or later. */
  #begin(): boolean {
    for (const operation of this.#new) if (!operation.isWanted) this.#new.delete(operation);
    const [next] = this.#new;
    if (!this.#divergence.mayBegin(next?.name)) return false;
    if (!next) return true;
    if (this.#overruns() || this.#holdsForHandover()) return false;

    // A graceful cancel must not interrupt a send that a replay would find recorded.
    const sends = [...this.#new].some(({ addition }) => addition?.isSend);
    this.#stage();
    this.#noteFirstStep();
    // A step's side effect may depend on the children and decisions before it.
    const mustCommit = sends || (this.#new.size > 0 && this.journal.holdsSteps);
    if (mustCommit) this.#pauseFor(this.journal.flush());
    else this.#startSteps();
    return true;
  }

  /** Stops the attempt, and returns true, if the new work shows that a cancel was swallowed. */
  #overruns(): boolean {
    const refusal = this.overrun.refusal(this.#new);
    if (refusal) this.stop(refusal);
    return refusal !== undefined;
  }

  /** A cancel would end a task with an empty journal as a plain one, without its compensation. */
  #noteFirstStep(): void {
    const [step] = this.#new;
    const { failureMode, notesFirstStep } = this.lease;
    if (!step || !notesFirstStep || failureMode.hasBegun) return;

    failureMode.hasBegun = true;
    this.journal.add(note(RUNNING + step.name, true));
  }

  /** Running steps still deliver their outcomes, so the handler may deal with a failure, or end. */
  #holdsForHandover(): boolean {
    if (![...this.#new].some(({ kind }) => kind === "step")) return false;

    const asking = this.#handover.beforeSteps();
    if (asking) {
      this.#pauseFor(asking);
    } else if (this.#handover.isDue && !this.#steps.areRunning) {
      this.#failures.beforeSuspension();
      this.emitter.seal("no-failure");
      this.#freeze();
      this.#isStopped = true;
      const report = () => this.ends.onStopped(new HandedOver());
      this.journal.storeAll().then(report, report);
    }
    return this.#isPaused || this.#handover.isDue;
  }

  /** Adds the new children, sends and waits to the next write. */
  #stage(): void {
    this.#failures.keep();
    for (const operation of this.#new) {
      if (!operation.addition) continue;
      if (operation.mark) this.journal.add(operation.mark);
      this.journal.add(operation.addition);

      const timer = operation.addition.fields as { sleep_ms?: number; timeout_ms?: number };
      if (operation.kind !== "child") operation.startTimer(timer.sleep_ms ?? timer.timeout_ms);
      operation.state = "pending";
      this.#new.delete(operation);
    }
  }

  #startSteps(): void {
    const steps = [...this.#new];
    this.#new.clear();
    for (const operation of steps) this.#steps.start(operation);
  }
}

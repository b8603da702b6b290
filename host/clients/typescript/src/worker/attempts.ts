/** One attempt of a task or call, from its wait for a slot to the report of its outcome. */

import { ConflictError, QuorateError, TimedOutError } from "../errors.js";
import { LazyAbort } from "../lazy-abort.js";
import { untilTick } from "../pacing.js";
import { throwSizeLimitAsFinal } from "../persist.js";
import { describe, hasEnded, hasKind } from "../problems.js";
import { asTurn, sessionOf } from "../session/deadlock.js";
import { clip, REASON_BYTES_MAX, summaryOf } from "../summary.js";
import { sleep, waitAtMost } from "../time.js";
import { ofTask, ofUnrecordedCall } from "../trace.js";
import { checkSize, toInline } from "../values.js";
import { type FailureMode, MustPause } from "../workflow/failure-mode.js";
import type { Effects } from "../workflow/host.js";
import { Suspended } from "../workflow/scope.js";
import type { Drain } from "./drain.js";
import { failureOf } from "./failure.js";
import type { Handlers, Outcome } from "./handlers.js";
import type { Link } from "./link.js";
import { Output, REPLY_BYTES_MAX } from "./output.js";
import { ProgressReporter } from "./progress.js";
import { type Call, type Grant, RENEWED, turnOf } from "./protocol.js";
import type { Report } from "./reports.js";
import { Slots } from "./slots.js";

// The longest time between renewals, which also reveal a cancellation.
const RENEW_MS = 1_000;
// A job that gets no slot in this time is handed back.
const SLOT_WAIT_MS = 1_000;
const NO_SLOT = { delay_ms: 0, reason: "the worker has no free slot" };
// Progress and output may outlive their attempt by this time.
const BACKGROUND = { timeoutMs: 5_000 };
// The longest time for which they delay a suspension.
const FLUSH_MS = 2_000;

export class Attempts {
  readonly taskSlots: Slots;
  readonly callSlots: Slots;
  // For each session, the latest turn whose handler runs here.
  readonly #turns = new Map<string, { lease: Grant["lease"]; job: AbortController }>();
  // The calls whose handlers have ended, each with whether the node has cancelled it since.
  readonly #replying = new WeakMap<AbortSignal, boolean>();

  constructor(
    private readonly link: Link,
    private readonly handlers: Handlers,
    private readonly drain: Pick<Drain, "handsOver">,
    concurrency: number,
    private readonly version: string | undefined,
  ) {
    this.taskSlots = new Slots(concurrency);
    this.callSlots = new Slots(concurrency);
  }

  /** Returns whether the node knows that the lease has ended. */
  async runTask(grant: Grant, job: AbortController): Promise<boolean> {
    const { task: id, token, term_ms } = grant.lease;
    const [path, { signal }] = [`/v1/tasks/${id}`, job];
    const defer = (later: object) => this.#defer(path, { token, ...later }, signal);
    this.#cancelEarlierTurn(grant);
    if (!(await this.taskSlots.acquire(signal, Math.min(SLOT_WAIT_MS, term_ms / 3)))) {
      this.link.warn(`task ${id} found no free slot, so the worker gives it up`);
      return defer(NO_SLOT);
    }
    const ended = new LazyAbort();
    const mode = this.handlers.failureModeOf(grant.spec);
    const firstRenewal = this.link.isSandboxed ? undefined : this.#scheduleRenewals(grant, job, ended);
    try {
      let verb = "complete";
      let body: Report;
      let effects: Effects | undefined;
      try {
        const execute = () => this.#executeTask(grant, job, ended, mode);
        const outcome = await this.#inSession(grant, job, execute);
        const { data, isReplayable } = outcome;
        const result = await this.link.engine.upload("store a result", signal, data, { isReplayable });
        body = { token, result };
        effects = outcome.effects;
      } catch (end) {
        if (end instanceof Suspended) return true;
        signal.throwIfAborted();

        const thrown = mode.doubt ?? end;
        const failure = failureOf(thrown);
        if (failure.later && (await defer(failure.later))) return true;

        this.link.failures.onJobFailed(id, thrown);
        if (!failure.retry && !failure.isFinal && mode.pausesAt(thrown)) {
          const untilRetry = thrown instanceof MustPause && thrown.untilRetry;
          return await this.#pause(grant, failure.reason, signal, untilRetry);
        }
        [verb, body] = ["fail", { token, reason: failure.reason, retry: failure.retry }];
      }

      if (effects) {
        const refusal = await this.#completeWithEffects(id, body, effects, signal);
        if (!refusal) return true;
        if (!refusal.retry && mode.pauses) {
          return await this.#pause(grant, refusal.reason, signal);
        }
        verb = "fail";
        body = refusal;
      }

      const report = () => this.link.reports.send(id, body, signal);
      await this.link.persist(`${verb} task ${id}`, signal, report);
      return true;
    } finally {
      clearTimeout(firstRenewal);
      ended.abort();
    }
  }

  async #pause(
    { lease }: Grant,
    reason: string,
    signal: AbortSignal,
    untilRetry = false,
  ): Promise<true> {
    const { task, token } = lease;
    const body = { token, reason: clip(reason, REASON_BYTES_MAX), until_retry: untilRetry };
    const path = `/v1/tasks/${task}/pause`;
    const request = () => this.link.tell(path, body, { signal, toLeader: true });
    await this.link.persist(`pause task ${task}`, signal, request);
    return true;
  }

  /** Returns the failure to report instead, if the node refuses the effects. */
  async #completeWithEffects(
    id: string,
    result: Report,
    effects: Effects,
    signal: AbortSignal,
  ): Promise<Extract<Report, { retry: boolean }> | undefined> {
    const report = () =>
      this.link.reports.send(id, result, signal, effects).catch(throwSizeLimitAsFinal);
    try {
      await this.link.persist(`complete task ${id}`, signal, report);
      return undefined;
    } catch (error) {
      signal.throwIfAborted();
      if (!(error instanceof QuorateError) || error instanceof ConflictError) throw error;

      const reason = summaryOf(new Error(`cannot store the state and events: ${error.message}`));
      this.link.warn(`job ${id} failed: ${reason}`);
      // The next attempt may get past a fault of the cluster, such as a full shard.
      return { token: result.token, reason, retry: (error.status ?? 0) >= 500 };
    }
  }

  /** A turn's lease shows that the turns before it have ended, sooner than their renewals would. */
  #cancelEarlierTurn({ lease, spec }: Grant): void {
    const running = this.#turns.get(sessionOf(spec) ?? "");
    if (!running || running.lease.task === lease.task || running.lease.token > lease.token) return;
    running.job.abort(new ConflictError("a later turn of the session has started", "conflict"));
  }

  async #inSession(
    { lease, spec }: Grant,
    job: AbortController,
    execute: () => Promise<Outcome>,
  ): Promise<Outcome> {
    const session = sessionOf(spec);
    if (session === undefined) return execute();

    this.#turns.set(session, { lease, job });
    try {
      return await asTurn(this.link.client.http, session, execute);
    } finally {
      if (this.#turns.get(session)?.job === job) this.#turns.delete(session);
    }
  }

  async #executeTask(
    grant: Grant,
    job: AbortController,
    ended: LazyAbort,
    failureMode: FailureMode,
  ): Promise<Outcome> {
    const { signal } = job;
    const { task: id, token, attempt } = grant.lease;
    const tell = (kind: "output" | "progress", body: object) =>
      this.link.live.send(id, kind, { token, ...body }, { ...BACKGROUND, signal });
    const output = new Output("task", (offset, chunk) =>
      this.link.persist(`send the output of task ${id}`, ended.signal, () =>
        tell("output", { offset, chunk: toInline(chunk) }),
      ),
    );
    try {
      const reporter = new ProgressReporter((report) => tell("progress", report), ended);
      const progress = (done: number, note?: string) => reporter.report(done, note);
      const traceparent = ofTask(grant.spec.trace, id, token);
      const labels = grant.spec.labels ?? {};
      const fairnessKey = grant.spec.fairness_key;
      const facts = { id, token, attempt, traceparent, signal, labels, fairnessKey, progress };

      const lease = {
        task: id,
        token,
        attempt,
        trace: grant.spec.trace,
        lose: (reason: unknown) => job.abort(reason),
        flush: () => waitAtMost(FLUSH_MS, Promise.all([reporter.flush(), output.flush()])),
        handsOver: (longestStepMs: number) => this.drain.handsOver(grant.spec, longestStepMs),
        runTimeoutMs: grant.spec.timeouts?.run_ms,
        turn: turnOf(grant),
        journal: grant.isRepeat ? undefined : grant.journal,
        isRepeat: grant.isRepeat,
        version: this.version,
        failureMode,
        onStepFailed: (step: string, thrown: unknown) =>
          this.link.failures.onStepFailed(id, step, thrown),
        notesFirstStep: this.link.isSandboxed,
      };
      return await this.handlers.run(grant.spec, facts, output, lease);
    } finally {
      this.taskSlots.release(signal);
    }
  }

  /** Most tasks end before their first renewal, and so need only this timer. */
  #scheduleRenewals({ lease }: Grant, job: AbortController, ended: LazyAbort): NodeJS.Timeout {
    const started = performance.now();
    const halfMs = renewalIntervalMs(lease) / 2;
    const renew = () => void this.#renew(lease, started, job, ended.signal).catch(() => undefined);
    return setTimeout(renew, halfMs + untilTick(halfMs));
  }

  async #renew(
    lease: Grant["lease"],
    started: number,
    job: AbortController,
    ended: AbortSignal,
  ): Promise<void> {
    const { task, token, term_ms } = lease;
    const request = { timeoutMs: term_ms / 3, shape: RENEWED };
    const intervalMs = renewalIntervalMs(lease);

    for (let renewed = started; !job.signal.aborted;) {
      const sent = performance.now();
      try {
        await this.link.live.send(task, "renew", { token }, request);
        renewed = performance.now();
      } catch (error) {
        if (ended.aborted) return;
        if (hasEnded(error)) {
          const cause = "its lease ended while the event loop was blocked";
          if (this.link.stalls.since(renewed)) this.link.warn(`task ${task} is lost: ${cause}`);
          return job.abort(error);
        }
        const warning = `cannot renew the lease of task ${task}: ${describe(error)}`;
        if (!this.link.stalls.since(sent)) this.link.warn(warning);
      }
      await sleep(performance.now() < sent + intervalMs ? untilTick(intervalMs) : 0, ended);
    }
  }

  async runCall(call: Call, job: AbortController): Promise<void> {
    const expire = () => job.abort(new TimedOutError("the call's deadline has passed", "timeout"));
    const timer = setTimeout(expire, call.deadline_ms).unref();
    const ended = new LazyAbort();
    try {
      await this.#answer(call, job.signal, ended);
    } catch (error) {
      // Nobody misses the reply to a cancelled call.
      if (!this.#replying.get(job.signal)) throw error;
    } finally {
      clearTimeout(timer);
      ended.abort();
    }
  }

  /** A node also cancels a call whose reply it has taken. An abort would close that connection. */
  cancelCall(job: AbortController): void {
    if (this.#replying.has(job.signal)) this.#replying.set(job.signal, true);
    else job.abort(new Error("the caller no longer waits"));
  }

  async #answer(call: Call, signal: AbortSignal, ended: LazyAbort): Promise<void> {
    const { id, attempt, swarm } = call;
    const path = `/v1/calls/${id}`;
    // A call that the node does not take back waits for a slot until its deadline.
    if (!(await this.callSlots.acquire(signal, call.reply ? SLOT_WAIT_MS : undefined))) {
      if (await this.#defer(path, NO_SLOT, signal)) return;
      await this.callSlots.acquire(signal);
    }
    const send = (offset: number, chunk: Uint8Array) =>
      this.link.persist(`send the output of call ${id}`, ended.signal, () => {
        const body = { offset, chunk: toInline(chunk) };
        return this.link.live.sendCallOutput(id, body, { ...BACKGROUND, signal });
      });
    const output = new Output("call", call.reply && !swarm ? send : undefined);
    const reply = (body: object, offset?: number) => {
      if (!this.#replying.has(signal)) this.#replying.set(signal, false);
      return this.link.persist(`reply to call ${id}`, signal, () =>
        this.link.tell(`${path}/reply`, body, { query: { offset }, signal }),
      );
    };
    let outcome: Outcome;
    try {
      const traceparent = call.traceparent ?? ofUnrecordedCall(call.trace);
      const facts = { id, attempt, swarm, traceparent, signal, labels: {} };
      const running = this.handlers.run(call, facts, output);
      outcome = await running.finally(() => this.callSlots.release(signal));
      if (!call.reply) return;
      checkSize(outcome.data.byteLength, REPLY_BYTES_MAX);
    } catch (thrown) {
      signal.throwIfAborted();
      const failure = failureOf(thrown);
      if (call.reply && failure.later && (await this.#defer(path, failure.later, signal))) return;
      this.link.failures.onJobFailed(id, thrown);
      if (call.reply) await reply({ error: failure.summary, retry: failure.retry });
      return;
    }
    const body = { result: toInline(outcome.data) };
    await reply(body, output.isStreamed ? outcome.offset : undefined).catch((error: unknown) => {
      if (hasKind(error, "too-large")) return reply({ error: error.message, retry: false });
      throw error;
    });
  }

  /** Hands a job back to the node. Returns false if the node refuses. */
  async #defer(path: string, body: object, signal: AbortSignal): Promise<boolean> {
    const request = () => this.link.tell(`${path}/defer`, body, { signal });
    try {
      await this.link.persist("hand a job back", signal, request);
      return true;
    } catch {
      signal.throwIfAborted();
      return false;
    }
  }
}

function renewalIntervalMs({ term_ms }: Grant["lease"]): number {
  return Math.min(term_ms / 3, RENEW_MS);
}

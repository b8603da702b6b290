/** The worker loop: register, poll, start jobs and drain. */

import { once } from "node:events";

import { timeLimit } from "../checks.js";
import type { Client } from "../client.js";
import { QuorateError } from "../errors.js";
import type { WorkerOptions } from "../options.js";
import { describe, hasEnded, hasKind } from "../problems.js";
import type { Profile } from "../routing.js";
import { sleep } from "../time.js";
import { Attempts } from "./attempts.js";
import { Drain } from "./drain.js";
import { failureLists, Handlers, type Registered } from "./handlers.js";
import { Link } from "./link.js";
import { MetricsReporter, type MetricsSource } from "./metrics.js";
import { Poller } from "./poller.js";
import { AGENT, type Agent, type Work } from "./protocol.js";
import { Stalls } from "./stalls.js";
import { containStrays } from "./strays.js";

const DRAIN_TIMEOUT_MS = 600_000;
// The time after which a drain first logs its progress, and the time between its further lines.
const DRAIN_QUIET_MS = 1_000;
const DRAIN_LOG_MS = 10_000;
// The time between heartbeats.
const BEAT_MS = 1_000;
const POLL_WAIT_MS = 5_000;
const POLL_TIMEOUT_MS = 5_000;
// A poll that asks for less than the concurrency is short, because a slot may become free.
const LIMITED_POLL_WAIT_MS = 250;
// A poll for nothing ends the worker's other polls. It is repeated, because it may overtake one.
const PAUSING_POLL_WAIT_MS = 100;
// The longest time for which an idle worker waits for the end of its last poll.
const LAST_POLL_MS = 1_000;
// The time in which a task is handed over once the result for which a drain has waited is recorded.
const HANDOVER_MS = 5_000;
// Most cancelled handlers stop within this time, so the next poll need not ask for less.
const CANCEL_GRACE_MS = 20;
// The longest pause between registrations that end before their first poll is answered.
const REGISTER_PAUSE_MAX_MS = 8_000;
// The API's limit on the lists of an exchange.
const EXCHANGE_ITEMS_MAX = 1_024;
// Broadcasts without replies take no slot at the node. Polling pauses while this many jobs wait for
// a local slot, so that further messages stay in the node's bounded mailbox.
const BACKLOG_MAX = 256;
// A call has no lease, so a stall during calls is measured against a task's default term.
const DEFAULT_TERM_MS = 10_000;

export class Runner {
  readonly #slots: number;
  readonly #drain: Drain;
  readonly #link: Link;
  readonly #attempts: Attempts;
  readonly #poller: Poller;
  readonly #jobs = new Map<AbortController, { id: string; termMs: number }>();
  readonly #leases = new Map<string, number>();
  readonly #calls = new Map<string, AbortController>();
  // A node that lags may deliver a lease again shortly after its end.
  readonly #ended = new Set<string>();
  // Leases that ended here without a result. A node that lags may deliver them with an old journal.
  readonly #abandoned = new Set<string>();
  readonly #stopping = new AbortController();
  readonly #done = new AbortController();
  // Whether the loop that asks for work still runs. A drain lets its last poll end.
  #isPolling = true;
  #wasToldToStop = false;
  #aborting = false;
  #cancelledAt = -Infinity;
  #agent?: Agent;

  constructor(
    client: Client,
    private readonly name: string,
    private readonly handlers: ReadonlyMap<string, Registered>,
    private readonly options: WorkerOptions,
    private readonly profile: Profile,
    private readonly metrics: MetricsSource,
  ) {
    this.#slots = options.concurrency ?? 1;
    const drainTimeoutMs = timeLimit("drainTimeoutMs", options.drainTimeoutMs) ?? DRAIN_TIMEOUT_MS;
    this.#drain = new Drain(client.http, drainTimeoutMs, () => this.#agent);
    const stalls = new Stalls((ms) => this.#reportStall(ms));
    this.#link = new Link(client, stalls, options.logger ?? console, () => this.#agent);
    const registered = new Handlers(this.#link, handlers);
    const { version } = options;
    this.#attempts = new Attempts(this.#link, registered, this.#drain, this.#slots, version);
    this.#poller = new Poller(client.http);

    // A worker's calls go through its node, so workers with the same URLs spread over them.
    client.http.nodes.preferRandom();
  }

  get busy(): boolean {
    return this.#jobs.size > 0;
  }

  get #hasWaitingResult(): boolean {
    return this.#link.engine.backPressure.hasWaitingResult;
  }

  stop(): void {
    this.#aborting = this.#wasToldToStop;
    this.#wasToldToStop = true;
    this.#beginDrain();
  }

  #beginDrain(): void {
    this.#drain.begin();
    this.#stopping.abort();
  }

  /** Drains in favour of a newer worker. This does not count as a first `stop`. */
  yield(reason: string): void {
    if (this.#stopping.signal.aborted) return;

    this.#link.warn(`the worker ${this.name} drains and stops, because ${reason}`);
    this.#drain.onReplaced();
    this.#beginDrain();
  }

  /** Registers once `predecessors` has resolved. */
  async run(predecessors?: Promise<unknown>): Promise<void> {
    const done = this.#done;
    const stopContaining = containStrays();
    this.#beat(done.signal).catch(() => undefined);
    const reporter = new MetricsReporter(this.#link, this.metrics);
    reporter.run(() => this.#agent, done.signal).catch(() => undefined);
    try {
      const { signal } = this.#stopping;
      const polling = this.#poll(signal, predecessors)
        .catch((error: unknown) => {
          if (!signal.aborted) throw error;
        })
        .finally(() => (this.#isPolling = false));
      await Promise.race([polling, once(signal, "abort")]);
      await this.#finishJobs();
    } finally {
      done.abort();
      this.#cancelAll(new Error("the worker is stopping"));
      await this.#deregister();
      this.#link.stalls.close();
      stopContaining();
    }
  }

  /** Waits for the running jobs, and for those that the last poll for work still delivers. */
  async #finishJobs(): Promise<void> {
    let pollDeadline = performance.now() + 2 * LAST_POLL_MS;
    const onPaused = () => (pollDeadline = Math.min(pollDeadline, performance.now() + LAST_POLL_MS));
    // The jobs handle an ended registration themselves.
    this.#pollForNothing(this.#done.signal, onPaused).catch(() => undefined);

    const mayGetWork = () => this.#isPolling && performance.now() < pollDeadline;
    let logAt = performance.now() + DRAIN_QUIET_MS;
    while (!this.#aborting && this.#drain.leftMs > 0 && (this.busy || mayGetWork())) {
      if (this.busy && performance.now() >= logAt) {
        this.#logDrain();
        logAt = performance.now() + DRAIN_LOG_MS;
      }
      await sleep(20);
    }

    if (!this.#aborting && this.#hasWaitingResult) await this.#awaitResults();
  }

  #logDrain(): void {
    const { leftMs } = this.#drain;
    const limit = leftMs < Infinity ? ` for up to ${Math.ceil(leftMs / 1_000)} s` : "";
    this.#link.warn(`draining: waiting${limit} for ${this.#jobIds()}; a second signal stops at once`);
  }

  #jobIds(): string {
    const ids = [...this.#jobs.values()].map(({ id }) => id);
    return ids.slice(0, 16).join(", ") + (ids.length > 16 ? " and others" : "");
  }

  /** Outlasts the drain timeout, because a step whose result is dropped would run again. */
  async #awaitResults(): Promise<void> {
    this.#link.warn("not exiting until the cluster has space for the result of a step");
    while (!this.#aborting && this.#hasWaitingResult) await sleep(20);

    const deadline = performance.now() + HANDOVER_MS;
    while (!this.#aborting && this.busy && performance.now() < deadline) await sleep(20);
  }

  #cancelAll(reason: Error): void {
    for (const job of this.#jobs.keys()) job.abort(reason);
  }

  /** Hands the unfinished tasks to other agents at once. */
  async #deregister(): Promise<void> {
    if (!this.#agent) return;
    const { id, incarnation } = this.#agent;
    const request = { method: "DELETE", path: `/v1/agents/${id}`, query: { incarnation } };
    await this.#link.client.http
      .command({ ...request, once: true, timeoutMs: 4_000 })
      .catch((error: unknown) => this.#link.warn(`cannot deregister: ${describe(error)}`));
  }

  async #poll(signal: AbortSignal, predecessors?: Promise<unknown>): Promise<void> {
    const link = this.#link;
    if (predecessors) await predecessors;

    for (let pause = BEAT_MS / 4; ; pause = Math.min(pause * 2, REGISTER_PAUSE_MAX_MS)) {
      const agent = await link.persist("register", signal, () => this.#register(signal));
      this.#agent = agent;
      try {
        for (;;) {
          while (this.#jobs.size >= 2 * this.#slots + BACKLOG_MAX) await sleep(20, signal);
          await link.persist("poll", signal, () => this.#exchange(agent, signal));
          pause = BEAT_MS / 4;
        }
      } catch (error) {
        if (!hasEnded(error)) throw error;
        this.#agent = undefined;
        // The cluster has already taken the leases back.
        this.#cancelAll(error);

        if (await this.#wasReplaced(agent, signal)) {
          return this.yield("a newer registration has its name; give each replica its own");
        }
        link.warn(`registering again: ${describe(error)}`);
      }
      await sleep(pause, signal);
    }
  }

  /** A registration also ends when an operator or the cluster retires it. */
  async #wasReplaced({ id, incarnation }: Agent, signal: AbortSignal): Promise<boolean> {
    const request = { method: "GET", path: `/v1/agents/${id}`, signal, shape: AGENT };
    const read = () => this.#link.client.http.json<Agent>(request);
    try {
      const current = await this.#link.persist("read the registration", signal, read);
      return current.incarnation > incarnation;
    } catch {
      signal.throwIfAborted();
      return false;
    }
  }

  /** Tells the cluster to route no calls here, and learns which running ones are cancelled. */
  async #pollForNothing(signal: AbortSignal, onPaused: () => void): Promise<void> {
    const agent = this.#agent;
    if (!agent) return;

    for (;;) {
      await this.#link.persist("poll", signal, () => this.#exchange(agent, signal));
      onPaused();
    }
  }

  async #register(signal: AbortSignal): Promise<Agent> {
    const { queues, swarms, calls = true, standbyFor: standby_for, version } = this.options;
    const [name, slots, capabilities] = [this.name, this.#slots, [...this.handlers.keys()]];
    const body = { name, slots, capabilities, queues, swarms, calls, standby_for, ...this.profile };
    const runs = { version, ...failureLists(this.handlers) };

    const request = { query: this.#link.client.http.scope(), once: true, signal, shape: AGENT };
    return this.#link.ask<Agent>("/v1/agents", { ...body, ...runs }, request).catch(explainOldNode);
  }

  /** Polls for as much work as there are free slots, or for none while the worker drains. */
  async #exchange({ id, incarnation }: Agent, signal: AbortSignal): Promise<void> {
    const { taskSlots, callSlots } = this.#attempts;
    const isDraining = this.#stopping.signal.aborted;
    const isLimited = () => isDraining || (taskSlots.limit ?? callSlots.limit) !== undefined;
    const isRecent = performance.now() - this.#cancelledAt < CANCEL_GRACE_MS;
    if (isRecent && isLimited()) await sleep(CANCEL_GRACE_MS, signal);

    const max = Math.min(this.#slots, EXCHANGE_ITEMS_MAX);
    const [max_leases, max_calls] = [taskSlots, callSlots].map(({ limit }) =>
      isDraining ? 0 : limit && Math.min(limit, max),
    );

    let waitMs = isLimited() && !isDraining ? LIMITED_POLL_WAIT_MS : POLL_WAIT_MS;
    if (isDraining && this.#isPolling) waitMs = PAUSING_POLL_WAIT_MS;
    const body = {
      incarnation,
      max,
      max_leases,
      max_calls,
      wait_ms: waitMs,
      holding: [...this.#leases.values()],
      running: [...this.#calls.keys()].slice(0, EXCHANGE_ITEMS_MAX),
    };
    const path = `/v1/agents/${id}/exchange`;
    // A call is delivered once, so a drain must not close a response that may carry one.
    const signals = { signal: this.#done.signal, retrySignal: signal };
    const request = { method: "POST", path, waitMs, timeoutMs: POLL_TIMEOUT_MS, ...signals };
    const accept = (work: Work) => {
      // Jobs that start after the end of a drain would outlive the worker.
      if (!this.#done.signal.aborted) this.#accept(work);
    };
    await this.#poller.poll(request, body, accept, { mayPush: !isLimited() });
  }

  /** Shows that the worker is alive while it runs calls, even if no poll is open. */
  async #beat(signal: AbortSignal): Promise<never> {
    for (;;) {
      await sleep(BEAT_MS, signal);
      if (!this.#agent || this.#calls.size === 0) continue;
      const { id, incarnation } = this.#agent;
      // The poll handles these errors.
      await this.#link
        .tell(`/v1/agents/${id}/heartbeat`, { incarnation }, { signal })
        .catch(() => undefined);
    }
  }

  #accept({ leases, calls, cancelled }: Work): void {
    for (const id of cancelled) {
      const job = this.#calls.get(id);
      this.#calls.delete(id);
      if (job) this.#attempts.cancelCall(job);
    }

    for (const grant of leases) {
      const { task: id, token, term_ms: termMs } = grant.lease;
      const key = `${id}/${token}`;
      if (this.#leases.has(key) || this.#ended.has(key)) continue;
      grant.isRepeat = this.#abandoned.has(key);

      this.#leases.set(key, token);
      const run = async (job: AbortController) => {
        if (await this.#attempts.runTask(grant, job)) remember(this.#ended, key);
      };
      const { signal } = this.#start(id, termMs, run, () => {
        this.#leases.delete(key);
        // The job's own result may have ended the lease, before its receipt arrived.
        if (hasKind(signal.reason, "conflict")) remember(this.#ended, key);
        if (!this.#ended.has(key)) remember(this.#abandoned, key);
      });
    }

    for (const call of calls) {
      const run = (job: AbortController) => this.#attempts.runCall(call, job);
      const job = this.#start(call.id, DEFAULT_TERM_MS, run, () => this.#calls.delete(call.id));
      if (call.reply) this.#calls.set(call.id, job);
    }
  }

  /** Starts a job. `forget` runs once, when the job is cancelled or has ended. */
  #start(
    id: string,
    termMs: number,
    run: (job: AbortController) => Promise<void>,
    forget: () => void,
  ): AbortController {
    const [job, started] = [new AbortController(), performance.now()];
    this.#jobs.set(job, { id, termMs });
    job.signal.addEventListener("abort", () => {
      this.#cancelledAt = performance.now();
      forget();
    });
    void run(job)
      .catch((error: unknown) => {
        if (job.signal.aborted) return;
        const isOwnFault = hasEnded(error) && this.#link.stalls.since(started);
        const cause = isOwnFault
          ? "the job ended, and the event loop was blocked"
          : describe(error);
        this.#link.warn(`the outcome of job ${id} was not recorded: ${cause}`);
      })
      .finally(() => {
        this.#jobs.delete(job);
        if (!job.signal.aborted) forget();
      });
    return job;
  }

  /** Warns of a stall that took a third of a lease's term, and returns whether this one did. */
  #reportStall(ms: number): boolean {
    const jobs = [...this.#jobs.values()];
    if (!jobs.some(({ termMs }) => ms >= termMs / 3)) return ms >= DEFAULT_TERM_MS / 3;
    const running = this.#jobIds();
    this.#link.warn(
      `the event loop was blocked for ${(ms / 1_000).toFixed(1)} s while running ${running}, so ` +
        "this worker could renew no lease; move blocking work to a worker thread, or raise the " +
        "task's heartbeat_timeout (the option `heartbeatTimeoutMs` of `submit`)",
    );
    return true;
  }
}

/** A node of release 0.1.0 only says that it does not know a field. */
function explainOldNode(error: unknown): never {
  if (!hasKind(error, "invalid") || !error.message.includes("unknown field `failing`")) throw error;
  throw new QuorateError(
    "this worker needs feature level 28; upgrade the nodes, and then raise the cluster's level",
    "invalid",
    error.status,
  );
}

/** Keeps as many of the latest leases as one exchange can deliver. */
function remember(leases: Set<string>, key: string): void {
  leases.add(key);
  for (const oldest of leases) {
    if (leases.size <= EXCHANGE_ITEMS_MAX) break;
    leases.delete(oldest);
  }
}

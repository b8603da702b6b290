/** The worker loop: register, poll, renew, report and drain. */

import type { Client } from "./client.js";
import { PermanentError, QuorateError, TimedOutError } from "./errors.js";
import { type Handler, Job } from "./job.js";
import type { WorkerOptions } from "./options.js";
import { describe, hasEnded, isTransient } from "./problems.js";
import { inHandlerSpan, ofTask, ofUnrecordedCall } from "./trace.js";
import { sleep } from "./time.js";
import type { Request } from "./transport.js";
import { encode, type Payload, type Stored, toInline } from "./values.js";

// The time between heartbeats, and at most between renewals, which also reveal a cancellation.
const BEAT_MS = 1_000;
const POLL_WAIT_MS = 5_000;
// The longest pause between registrations that end before their first poll is answered.
const REGISTER_PAUSE_MAX_MS = 8_000;
// The API's limit on the lists of an exchange.
const EXCHANGE_ITEMS_MAX = 1_024;
// Broadcasts without replies take no slot at the node. Polling pauses while this many jobs wait for
// a local slot, so that further messages stay in the node's bounded mailbox.
const BACKLOG_MAX = 256;
const REASON_CHARS_MAX = 4_096;

interface Input {
  capabilities?: string[];
  input: Stored;
  content_type: string;
  trace: string;
}

interface Grant {
  lease: { task: string; token: number; attempt: number; term_ms: number };
  spec: Input & { labels?: Record<string, string> };
}

interface Call extends Input {
  id: string;
  attempt: number;
  deadline_ms: number;
  reply: boolean;
  swarm?: string;
  traceparent?: string;
}

interface Work {
  leases: Grant[];
  calls: Call[];
  cancelled: string[];
}

interface Agent {
  id: number;
  incarnation: number;
}

type Facts = Omit<Job, keyof Payload | "capability" | "contentType">;

/** Runs up to `free` functions at once, in order of arrival. */
class Slots {
  readonly #waiting: (() => void)[] = [];

  constructor(private free: number) {}

  async run<T>(body: () => Promise<T>): Promise<T> {
    if (this.free-- <= 0) await new Promise<void>((resolve) => this.#waiting.push(resolve));
    try {
      return await body();
    } finally {
      this.free++;
      this.#waiting.shift()?.();
    }
  }
}

export class Runner {
  readonly #slots: number;
  readonly #taskSlots: Slots;
  readonly #callSlots: Slots;
  readonly #jobs = new Set<AbortController>();
  readonly #leases = new Map<string, { token: number; job: AbortController }>();
  readonly #calls = new Map<string, AbortController>();
  // A node that lags may deliver a lease again shortly after its result.
  readonly #reported: string[] = [];
  readonly #stopping = new AbortController();
  #aborting = false;
  #agent?: Agent;

  constructor(
    private readonly client: Client,
    private readonly name: string,
    private readonly handlers: ReadonlyMap<string, Handler>,
    private readonly options: WorkerOptions,
  ) {
    this.#slots = options.concurrency ?? 1;
    this.#taskSlots = new Slots(this.#slots);
    this.#callSlots = new Slots(this.#slots);
  }

  get busy(): boolean {
    return this.#jobs.size > 0;
  }

  stop(): void {
    this.#aborting = this.#stopping.signal.aborted;
    this.#stopping.abort();
  }

  async run(): Promise<void> {
    const done = new AbortController();
    this.#beat(done.signal).catch(() => undefined);
    try {
      await this.#poll(this.#stopping.signal).catch((error: unknown) => {
        if (!this.#stopping.signal.aborted) throw error;
      });
      const deadline = performance.now() + (this.options.drainTimeoutMs ?? 25_000);
      while (this.busy && !this.#aborting && performance.now() < deadline) await sleep(20);
    } finally {
      done.abort();
      for (const job of this.#jobs) job.abort(new Error("the worker is stopping"));
      await this.#deregister();
    }
  }

  /** Hands the unfinished tasks to other agents at once. */
  async #deregister(): Promise<void> {
    if (!this.#agent) return;
    const { id, incarnation } = this.#agent;
    const request = { method: "DELETE", path: `/v1/agents/${id}`, query: { incarnation } };
    await this.client.http
      .command({ ...request, once: true, timeoutMs: 4_000 })
      .catch((error: unknown) => this.#warn("cannot deregister", error));
  }

  async #poll(signal: AbortSignal): Promise<never> {
    for (let pause = BEAT_MS / 4; ; pause = Math.min(pause * 2, REGISTER_PAUSE_MAX_MS)) {
      const agent = await this.#persist("register", signal, () => this.#register(signal));
      this.#agent = agent;
      try {
        for (;;) {
          while (this.#jobs.size >= 2 * this.#slots + BACKLOG_MAX) await sleep(20, signal);
          this.#accept(await this.#persist("poll", signal, () => this.#exchange(agent, signal)));
          pause = BEAT_MS / 4;
        }
      } catch (error) {
        if (!hasEnded(error)) throw error;
        this.#warn("registering again", error);
        this.#agent = undefined;
        for (const job of this.#jobs) job.abort(error);
      }
      await sleep(pause, signal);
    }
  }

  #register(signal: AbortSignal): Promise<Agent> {
    const { queues, swarms, calls = true, standbyFor: standby_for } = this.options;
    const [name, slots, capabilities] = [this.name, this.#slots, [...this.handlers.keys()]];
    const body = { name, slots, capabilities, queues, swarms, calls, standby_for };
    return this.#post("/v1/agents", body, { query: this.client.http.scope(), once: true, signal });
  }

  #exchange({ id, incarnation }: Agent, signal: AbortSignal): Promise<Work> {
    const body = {
      incarnation,
      max: Math.min(this.#slots, EXCHANGE_ITEMS_MAX),
      wait_ms: POLL_WAIT_MS,
      holding: [...this.#leases.values()].map(({ token }) => token),
      running: [...this.#calls.keys()].slice(0, EXCHANGE_ITEMS_MAX),
    };
    const limits = { waitMs: POLL_WAIT_MS, timeoutMs: 5_000, signal };
    return this.#post(`/v1/agents/${id}/exchange`, body, limits);
  }

  /** Shows that the worker is alive while it runs calls, even if no poll is open. */
  async #beat(signal: AbortSignal): Promise<never> {
    for (;;) {
      await sleep(BEAT_MS, signal);
      if (!this.#agent || this.#calls.size === 0) continue;
      const { id, incarnation } = this.#agent;
      // The poll handles these errors.
      await this.#post(`/v1/agents/${id}/heartbeat`, { incarnation }, { signal }).catch(
        () => undefined,
      );
    }
  }

  #accept({ leases, calls, cancelled }: Work): void {
    for (const grant of leases) {
      const { task, token } = grant.lease;
      const key = `${task}/${token}`;
      if (this.#leases.has(key) || this.#reported.includes(key)) continue;
      const job = this.#start(
        task,
        () => this.#leases.delete(key),
        async (job) => {
          await this.#runTask(grant, job);
          if (this.#reported.push(key) > EXCHANGE_ITEMS_MAX) this.#reported.shift();
        },
      );
      this.#leases.set(key, { token, job });
    }
    for (const call of calls) {
      const job = this.#start(
        call.id,
        () => this.#calls.delete(call.id),
        (job) => this.#runCall(call, job),
      );
      if (call.reply) this.#calls.set(call.id, job);
    }
    for (const id of cancelled) this.#calls.get(id)?.abort(new Error("the caller no longer waits"));
  }

  /** Starts a job. `forget` runs when the job is cancelled or has ended. */
  #start(
    id: string,
    forget: () => void,
    run: (job: AbortController) => Promise<void>,
  ): AbortController {
    const job = new AbortController();
    this.#jobs.add(job);
    job.signal.addEventListener("abort", forget);
    void run(job)
      .catch((error: unknown) => {
        if (!job.signal.aborted) this.#warn(`the outcome of job ${id} was not recorded`, error);
      })
      .finally(() => {
        this.#jobs.delete(job);
        forget();
      });
    return job;
  }

  async #runTask(grant: Grant, job: AbortController): Promise<void> {
    const { task: id, token, attempt } = grant.lease;
    const { signal } = job;
    const traceparent = ofTask(grant.spec.trace, id, token);
    const ended = new AbortController();
    this.#renew(grant, job, ended.signal).catch(() => undefined);
    try {
      let verb = "complete";
      let outcome: object;
      try {
        const facts = { id, token, attempt, traceparent, signal, labels: grant.spec.labels ?? {} };
        const data = await this.#taskSlots.run(() => this.#execute(grant.spec, facts));
        const result = await this.#persist("store a result", signal, () => this.client.store(data));
        outcome = { result };
      } catch (cause) {
        signal.throwIfAborted();
        const { error: reason, retry } = this.#failure(id, cause);
        [verb, outcome] = ["fail", { reason, retry }];
      }
      const report = () => this.#post(`/v1/tasks/${id}/${verb}`, { token, ...outcome }, { signal });
      await this.#persist(`${verb} task ${id}`, signal, report);
    } finally {
      ended.abort();
    }
  }

  async #renew({ lease }: Grant, job: AbortController, ended: AbortSignal): Promise<void> {
    const { task, token, term_ms } = lease;
    for (;;) {
      await sleep(Math.min(term_ms / 3, BEAT_MS), ended);
      if (job.signal.aborted) return;
      try {
        await this.#post(`/v1/tasks/${task}/renew`, { token }, { timeoutMs: term_ms / 3 });
      } catch (error) {
        if (ended.aborted) return;
        if (hasEnded(error)) return job.abort(error);
        this.#warn(`cannot renew the lease of task ${task}`, error);
      }
    }
  }

  async #runCall(call: Call, job: AbortController): Promise<void> {
    const { id, attempt, swarm } = call;
    const { signal } = job;
    const traceparent = call.traceparent ?? ofUnrecordedCall(call.trace);
    const reply = (body: object) => this.#post(`/v1/calls/${id}/reply`, body, { signal });
    const expire = () => job.abort(new TimedOutError("the call's deadline has passed", "timeout"));
    const timer = setTimeout(expire, call.deadline_ms).unref();
    let outcome: object;
    try {
      const facts = { id, attempt, swarm, traceparent, signal, labels: {} };
      outcome = { result: toInline(await this.#callSlots.run(() => this.#execute(call, facts))) };
    } catch (cause) {
      signal.throwIfAborted();
      outcome = this.#failure(id, cause);
    } finally {
      clearTimeout(timer);
    }
    if (!call.reply) return;
    await reply(outcome).catch((error: unknown) => {
      if (!(error instanceof QuorateError && error.kind === "too-large")) throw error;
      return reply({ error: error.message, retry: false });
    });
  }

  async #execute(work: Input, facts: Facts): Promise<Uint8Array> {
    // Any agent may get a task that names no capability.
    const wanted = work.capabilities?.length ? work.capabilities : [...this.handlers.keys()];
    const capability = wanted.find((name) => this.handlers.has(name)) ?? "";
    const handler = this.handlers.get(capability);
    if (!handler) throw new Error(`this worker has no handler for ${wanted.join(", ")}`);
    const data = await this.#persist("fetch an input", facts.signal, () =>
      this.client.load(work.input),
    );
    const job = new Job(data, { ...facts, capability, contentType: work.content_type });
    return encode(await inHandlerSpan(job, () => handler(job))).data;
  }

  #post<T>(path: string, body: object, more: Partial<Request>): Promise<T> {
    return this.client.http.json<T>({ method: "POST", path, ...more }, body);
  }

  /** Repeats a request for as long as the cluster is unavailable. */
  async #persist<T>(action: string, signal: AbortSignal, request: () => Promise<T>): Promise<T> {
    for (;;) {
      signal.throwIfAborted();
      try {
        return await request();
      } catch (error) {
        if (!isTransient(error)) throw error;
        this.#warn(`cannot ${action} yet`, error);
        await sleep(BEAT_MS / 4, signal);
      }
    }
  }

  #failure(id: string, cause: unknown): { error: string; retry: boolean } {
    this.#warn(`job ${id} failed`, cause instanceof Error ? (cause.stack ?? cause) : cause);
    // The round trip replaces unpaired surrogates, which the API would reject.
    const error = Buffer.from(describe(cause).slice(0, REASON_CHARS_MAX)).toString();
    return { error, retry: !(cause instanceof PermanentError) };
  }

  #warn(what: string, error: unknown): void {
    (this.options.logger ?? console).warn(`quorate: ${what}: ${describe(error)}`);
  }
}

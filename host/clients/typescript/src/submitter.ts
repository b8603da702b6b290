/** Sends a client's submissions, and merges concurrent ones. */

import { randomUUID } from "node:crypto";

import { stringify } from "./json.js";
import { type Item, Merger, type Outcome } from "./merger.js";
import type { SubmitOptions } from "./options.js";
import { fromProblem, type Problem } from "./problems.js";
import type { Shape } from "./shape.js";
import { taskFields } from "./submit.js";
import { traceInBatch } from "./trace.js";
import type { Request, Transport } from "./transport.js";
import { uniqueKey } from "./unique.js";
import type { Task } from "./values.js";

const SUBMITTED: Shape = { id: "string", existed: "boolean" };
const ROUTE = { method: "POST", path: "/v1/tasks", toLeader: true };
// The submissions that a node holds until their tasks end. Beyond these, merged ones are cheaper.
const HELD_MAX = 4;
// The caller learns the task's id after this time at the latest.
const HOLD_MS = 1_000;

export interface Submitted {
  id: string;
  /** The task's record, if it has ended. */
  task?: Task;
}

type Limits = Pick<Request, "signal" | "retryUntil">;

interface Submission extends Item {
  trace: string;
}

/** The fields of a task that is submitted by itself, except for its input. */
export function submissionFields(
  capability: string | readonly string[],
  contentType: string,
  settings: SubmitOptions,
): object {
  return {
    content_type: contentType,
    idempotency_key: settings.key ?? uniqueKey(),
    ...taskFields(capability, settings),
  };
}

export class Submitter {
  readonly #merger: Merger<Submission, string>;
  #held = 0;

  constructor(private readonly http: Transport) {
    this.#merger = new Merger(http.timeoutMs, (items, more) => this.#sendBatch(items, more));
  }

  /** Returns the task's id. */
  async submit(task: Record<string, unknown>, { signal, retryUntil }: Limits): Promise<string> {
    const json = stringify(task);
    const sendSingle = async (more: Partial<Request>) =>
      (await this.#sendOne(json, { ...more, retryUntil })).id;
    const context = traceInBatch();
    // The option `fields` can remove the key, without which a task is not safe to repeat.
    if (!context || !task.idempotency_key) return sendSingle({ signal });
    const makeItem = () => {
      if (task.trace !== undefined) return { json, trace: String(task.trace) };
      const trace = context.trace ?? randomUUID().replaceAll("-", "");
      return { json: `${json.slice(0, -1)},"trace":"${trace}"}`, trace };
    };
    return this.#merger.send(makeItem, sendSingle, signal);
  }

  /** Like `submit`, but may wait for the task's end in the same request, for up to `limitMs`. */
  async submitAndWait(
    task: Record<string, unknown>,
    limitMs: number,
    limits: Limits,
  ): Promise<Submitted> {
    if (this.#held >= HELD_MAX || !task.idempotency_key) {
      return { id: await this.submit(task, limits) };
    }

    const waitMs = Math.max(Math.floor(Math.min(limitMs, HOLD_MS)), 0);
    const time = { graceMs: waitMs, timeoutMs: this.http.timeoutMs + waitMs };
    const json = stringify(task);
    this.#held++;
    try {
      return await this.#sendOne(json, { ...time, ...limits, query: { wait_ms: waitMs } });
    } finally {
      this.#held--;
    }
  }

  #sendOne(json: string, more: Partial<Request>): Promise<Submitted> {
    const query = this.http.scope(more.query);
    return this.http.json({ ...ROUTE, ...more, query, data: Buffer.from(json), shape: SUBMITTED });
  }

  async #sendBatch(items: Submission[], more: Partial<Request>): Promise<Outcome<string>[]> {
    type Body = { tasks: { submitted?: { id: string }; problem?: Problem }[] };
    const data = Buffer.from(`{"tasks":[${items.map(({ json }) => json).join()}]}`);
    const request = { ...ROUTE, ...more, query: this.http.scope(), data };
    const { tasks } = await this.http.json<Body>({ ...request, shape: { tasks: [{}] } });
    if (tasks.length !== items.length) return [];
    return tasks.map(({ submitted, problem }, at) => {
      if (submitted?.id) return { value: submitted.id };
      return problem && { error: fromProblem({ trace: items[at]?.trace, ...problem }) };
    });
  }
}

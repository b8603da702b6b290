/** Sends a client's submissions, and merges concurrent ones. */

import { randomUUID } from "node:crypto";

import { stringify } from "./json.js";
import { type Item, Merger, type Outcome } from "./merger.js";
import { fromProblem, type Problem } from "./problems.js";
import type { Shape } from "./shape.js";
import { traceInBatch } from "./trace.js";
import type { Request, Transport } from "./transport.js";
import { warnOnce } from "./warnings.js";

const SUBMITTED: Shape = { id: "string", existed: "boolean" };
const ROUTE = { method: "POST", path: "/v1/tasks", toLeader: true };

interface Submission extends Item {
  trace: string;
}

export class Submitter {
  readonly #merger: Merger<Submission, string>;

  constructor(private readonly http: Transport) {
    this.#merger = new Merger(http.timeoutMs, (items, more) => this.#sendBatch(items, more));
  }

  /** Returns the task's id. */
  async submit(task: Record<string, unknown>, signal?: AbortSignal): Promise<string> {
    const json = stringify(task, warnOnce);
    const sendSingle = async (more: Partial<Request>) => {
      const request = { ...ROUTE, ...more, query: this.http.scope(), data: Buffer.from(json) };
      return (await this.http.json<{ id: string }>({ ...request, shape: SUBMITTED })).id;
    };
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

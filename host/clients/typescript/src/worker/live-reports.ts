/** Sends the renewals, events, output and progress of a worker's jobs in shared requests. */

import { stringify } from "../json.js";
import { type Item, Merger, type Outcome } from "../merger.js";
import { fromProblem, type Problem } from "../problems.js";
import type { Shape } from "../shape.js";
import type { Request, Transport } from "../transport.js";

const RESULTS: Shape = { results: [{}] };

type Kind = "renew" | "events" | "output" | "progress";

interface LiveItem extends Item {
  isCall: boolean;
}

/** One report, in the forms of its own route and of a batch. */
interface LiveReport {
  path: string;
  body: object;
  inBatch: object;
  isCall: boolean;
}

interface Results {
  results: { accepted?: object; problem?: Problem }[];
}

/** A report that is alone takes its own route. */
export class LiveReports {
  // A renewal must not wait for the upload of a large chunk.
  readonly #renewals: Merger<LiveItem, unknown>;
  readonly #streams: Merger<LiveItem, unknown>;

  constructor(
    private readonly http: Transport,
    merges = true,
  ) {
    const sendBatch = (items: LiveItem[], more: Partial<Request>) => this.#sendBatch(items, more);
    this.#renewals = new Merger(http.timeoutMs, sendBatch, { gathers: true, isOff: !merges });
    this.#streams = new Merger(http.timeoutMs, sendBatch, { gathers: true, isOff: !merges });
  }

  /** The response is JSON if `settings` has a `shape`, and empty otherwise. */
  send<T = void>(task: string, kind: Kind, body: object, settings: Partial<Request>): Promise<T> {
    const path = `/v1/tasks/${task}/${kind}`;
    const report = { path, body, inBatch: { task, [kind]: body }, isCall: false };
    const merger = kind === "renew" ? this.#renewals : this.#streams;
    return this.#send(merger, report, settings) as Promise<T>;
  }

  async sendCallOutput(call: string, body: object, settings: Partial<Request>): Promise<void> {
    const path = `/v1/calls/${call}/output`;
    const report = { path, body, inBatch: { call, reply: body }, isCall: true };
    await this.#send(this.#streams, report, settings);
  }

  #send(
    merger: Merger<LiveItem, unknown>,
    { path, body, inBatch, isCall }: LiveReport,
    settings: Partial<Request>,
  ): Promise<unknown> {
    const sendSingle = (more: Partial<Request>) => {
      const request = { method: "POST", path, ...settings, ...more };
      return settings.shape ? this.http.json(request, body) : this.http.command(request, body);
    };
    // Events for which a node needs extra time would hold up a batch.
    if (settings.graceMs) return sendSingle({});

    const makeItem = () => ({ json: stringify(inBatch), isCall });
    return merger.send(makeItem, sendSingle, settings.signal, settings.timeoutMs);
  }

  async #sendBatch(items: LiveItem[], more: Partial<Request>): Promise<Outcome<unknown>[]> {
    const data = Buffer.from(`{"reports":[${items.map(({ json }) => json).join()}]}`);
    // A call waits at the worker's own node, which need not be the leader.
    const toLeader = !items.some(({ isCall }) => isCall);
    const request = { method: "POST", path: "/v1/tasks:report", data, toLeader, ...more };
    const { results } = await this.http.json<Results>({ ...request, shape: RESULTS });
    if (results.length !== items.length) return [];

    return results.map(({ accepted, problem }) =>
      accepted ? { value: accepted } : problem && { error: fromProblem(problem) },
    );
  }
}

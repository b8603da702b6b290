/** Sends the renewals, events, output and progress of a worker's tasks in shared requests. */

import { QuorateError } from "../errors.js";
import { Feature } from "../feature.js";
import { stringify } from "../json.js";
import { type Item, Merger, type Outcome } from "../merger.js";
import { fromProblem, type Problem } from "../problems.js";
import type { Shape } from "../shape.js";
import type { Request, Transport } from "../transport.js";

const RESULTS: Shape = { results: [{}] };
// An older node, or a proxy that lists the routes, does not know the batch's route.
const UNKNOWN_ROUTE = [403, 404, 405, 501];

type Kind = "renew" | "events" | "output" | "progress";

interface Results {
  results: { accepted?: object; problem?: Problem }[];
}

/** A report that is alone takes its own route. So do all, if the node knows no batches. */
export class LiveReports {
  // A renewal must not wait for the upload of a large chunk.
  readonly #renewals: Merger<Item, unknown>;
  readonly #streams: Merger<Item, unknown>;
  readonly #batches = new Feature();

  constructor(private readonly http: Transport) {
    const sendBatch = (items: Item[], more: Partial<Request>) => this.#sendBatch(items, more);
    this.#renewals = new Merger(http.timeoutMs, sendBatch, { gathers: true });
    this.#streams = new Merger(http.timeoutMs, sendBatch, { gathers: true });
  }

  /** The response is JSON if `settings` has a `shape`, and empty otherwise. */
  send<T = void>(task: string, kind: Kind, body: object, settings: Partial<Request>): Promise<T> {
    const sendSingle = (more: Partial<Request>) => {
      const request = { method: "POST", path: `/v1/tasks/${task}/${kind}`, ...settings, ...more };
      return settings.shape ? this.http.json(request, body) : this.http.command(request, body);
    };
    // Events for which a node needs extra time would hold up a batch.
    if (settings.graceMs || !this.#batches.isUsable) return sendSingle({}) as Promise<T>;

    const makeItem = () => ({ json: stringify({ task, [kind]: body }) });
    const merger = kind === "renew" ? this.#renewals : this.#streams;
    return merger.send(makeItem, sendSingle, settings.signal, settings.timeoutMs) as Promise<T>;
  }

  async #sendBatch(items: Item[], more: Partial<Request>): Promise<Outcome<unknown>[]> {
    const data = Buffer.from(`{"reports":[${items.map(({ json }) => json).join()}]}`);
    const request = { method: "POST", path: "/v1/tasks:report", data, toLeader: true, ...more };
    const { results } = await this.http
      .json<Results>({ ...request, shape: RESULTS })
      .catch((error: unknown) => {
        const isUnknown = error instanceof QuorateError && UNKNOWN_ROUTE.includes(error.status ?? 0);
        if (isUnknown) this.#batches.onRefused();
        throw error;
      });
    if (results.length !== items.length) return [];

    return results.map(({ accepted, problem }) =>
      accepted ? { value: accepted } : problem && { error: fromProblem(problem) },
    );
  }
}

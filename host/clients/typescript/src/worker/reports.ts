/** Reports the outcomes of tasks, and merges concurrent reports into one exchange. */

import { stringify } from "../json.js";
import { type Item, Merger, type Outcome } from "../merger.js";
import { fromProblem, type Problem } from "../problems.js";
import type { Shape } from "../shape.js";
import { traceInBatch } from "../trace.js";
import type { Request, Transport } from "../transport.js";
import type { Stored } from "../values.js";
import type { Agent } from "./protocol.js";

const RECEIPTS: Shape = { results: [{ accepted: "boolean" }] };

/** The body of `complete` or of `fail`. */
export type Report = { token: number } & ({ result: Stored } | { reason: string; retry: boolean });

export class Reports {
  readonly #merger: Merger<Item, void>;

  constructor(
    private readonly http: Transport,
    private readonly agent: () => Agent | undefined,
  ) {
    this.#merger = new Merger(http.timeoutMs, (items, more) => this.#sendBatch(items, more));
  }

  send(task: string, report: Report, signal: AbortSignal): Promise<void> {
    const path = `/v1/tasks/${task}/${"result" in report ? "complete" : "fail"}`;
    const sendSingle = (more: Partial<Request>) =>
      this.http.command({ method: "POST", path, toLeader: true, ...more }, report);
    if (!traceInBatch()) return sendSingle({ signal });
    const fields =
      "result" in report
        ? report
        : { token: report.token, error: report.reason, retry: report.retry };
    return this.#merger.send(() => ({ json: stringify({ task, ...fields }) }), sendSingle, signal);
  }

  async #sendBatch(items: Item[], more: Partial<Request>): Promise<Outcome<void>[]> {
    type Body = { results: { accepted: boolean; problem?: Problem }[] };
    const agent = this.agent();
    if (!agent) return [];
    const list = items.map(({ json }) => json).join();
    const { results } = await this.http.json<Body>({
      method: "POST",
      path: `/v1/agents/${agent.id}/exchange`,
      data: Buffer.from(`{"incarnation":${agent.incarnation},"max":0,"results":[${list}]}`),
      shape: RECEIPTS,
      toLeader: true,
      ...more,
    });
    if (results.length !== items.length) return [];
    return results.map(({ accepted, problem }) =>
      accepted ? { value: undefined } : problem && { error: fromProblem(problem) },
    );
  }
}

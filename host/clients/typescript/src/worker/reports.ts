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

/** The changes that commit with a result. */
export interface Effects {
  state?: Record<string, Stored | null>;
  events?: object[];
}

interface ReportItem extends Item {
  /** The item's JSON in the list `effects`. */
  effects?: string;
}

export class Reports {
  readonly #merger: Merger<ReportItem, void>;

  constructor(
    private readonly http: Transport,
    private readonly agent: () => Agent | undefined,
  ) {
    this.#merger = new Merger(http.timeoutMs, (items, more) => this.#sendBatch(items, more));
  }

  send(task: string, report: Report, signal: AbortSignal, effects?: Effects): Promise<void> {
    const path = `/v1/tasks/${task}/${"result" in report ? "complete" : "fail"}`;
    const sendSingle = (more: Partial<Request>) =>
      this.http.command(
        { method: "POST", path, toLeader: true, ...more },
        { ...report, ...effects },
      );
    if (!traceInBatch()) return sendSingle({ signal });
    const fields =
      "result" in report
        ? report
        : { token: report.token, error: report.reason, retry: report.retry };
    const makeItem = (): ReportItem => {
      const json = stringify({ task, ...fields });
      if (!effects) return { json };
      const encoded = JSON.stringify({ task, token: report.token, ...effects });
      return { json, effects: encoded, extraBytes: Buffer.byteLength(encoded) };
    };
    return this.#merger.send(makeItem, sendSingle, signal);
  }

  async #sendBatch(items: ReportItem[], more: Partial<Request>): Promise<Outcome<void>[]> {
    type Body = { results: { accepted: boolean; problem?: Problem }[] };
    const agent = this.agent();
    if (!agent) return [];
    const list = items.map(({ json }) => json).join();
    const effects = items.flatMap((item) => item.effects ?? []).join();
    // Older nodes reject this field even if it is empty.
    const lists = `"results":[${list}]${effects && `,"effects":[${effects}]`}`;
    const { results } = await this.http.json<Body>({
      method: "POST",
      path: `/v1/agents/${agent.id}/exchange`,
      data: Buffer.from(`{"incarnation":${agent.incarnation},"max":0,${lists}}`),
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

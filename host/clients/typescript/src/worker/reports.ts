/** Sends the outcomes and journal writes of a worker's tasks, and merges concurrent ones. */

import { type Item, Merger, type Outcome } from "../merger.js";
import { fromProblem, type Problem } from "../problems.js";
import { hasShape, type Shape } from "../shape.js";
import { traceInBatch } from "../trace.js";
import type { Request, Transport } from "../transport.js";
import type { Stored } from "../values.js";
import { JOURNAL_PAGE } from "../workflow-requests.js";
import type { Effects, Written } from "../workflow/host.js";
import { type Agent, timeForEvents } from "./protocol.js";

const RECEIPTS: Shape = { results: [{ accepted: "boolean" }] };

/** The body of `complete` or of `fail`. */
export type Report = { token: number } & ({ result: Stored } | { reason: string; retry: boolean });

interface ReportItem extends Item {
  /** The item's JSON in the list `effects`. */
  effects?: string;
  /** Present if the item is a journal write. */
  write?: { events: number };
}

/** A node's answer to one item of a batch. */
interface Receipt {
  accepted?: boolean;
  written?: Written;
  problem?: Problem;
}

interface Receipts {
  results?: Receipt[];
  writes?: Receipt[];
}

export class Reports {
  readonly #merger: Merger<ReportItem, Written | void>;

  constructor(
    private readonly http: Transport,
    private readonly agent: () => Agent | undefined,
    merges = true,
  ) {
    const sendBatch = (items: ReportItem[], more: Partial<Request>) => this.#sendBatch(items, more);
    this.#merger = new Merger(http.timeoutMs, sendBatch, { isOff: !merges });
  }

  async send(task: string, report: Report, signal: AbortSignal, effects?: Effects): Promise<void> {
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
      const json = JSON.stringify({ task, ...fields });
      if (!effects) return { json };
      const encoded = JSON.stringify({ task, token: report.token, ...effects });
      return { json, effects: encoded, extraBytes: Buffer.byteLength(encoded) };
    };
    await this.#merger.send(makeItem, sendSingle, signal);
  }

  /** Writes to a task's journal. Only a write that is sent alone is part of the task's trace. */
  async write(task: string, body: { events?: object[] }, signal: AbortSignal): Promise<Written> {
    const events = body.events?.length ?? 0;
    const request = { method: "POST", path: `/v1/tasks/${task}/journal`, shape: JOURNAL_PAGE };
    const sendSingle = (more: Partial<Request>) =>
      this.http.json<Written>({ ...request, ...this.#settings(more, events) }, body);
    // The engine has already checked and encoded the application's values.
    const makeItem = () => ({ json: JSON.stringify({ task, ...body }), write: { events } });
    return (await this.#merger.send(makeItem, sendSingle, signal)) as Written;
  }

  #settings(more: Partial<Request>, events: number): Partial<Request> {
    const time = timeForEvents(events, more.timeoutMs ?? this.http.timeoutMs);
    return { ...more, ...time, toLeader: true, throwsBusy: true };
  }

  async #sendBatch(items: ReportItem[], more: Partial<Request>): Promise<Outcome<Written | void>[]> {
    const results = items.filter(({ write }) => !write);
    const writes = items.filter(({ write }) => write);
    const events = writes.reduce((sum, { write }) => sum + (write?.events ?? 0), 0);
    const settings = this.#settings(more, events);
    const receipts =
      results.length > 0
        ? await this.#exchange(results, writes, settings)
        : await this.#writeAll(writes, settings);

    const byItem = new Map([...pairs(results, receipts.results), ...pairs(writes, receipts.writes)]);
    return items.map((item) => {
      const { accepted, written, problem } = byItem.get(item) ?? {};
      if (item.write ? hasShape(written, JOURNAL_PAGE) : accepted) return { value: written };
      return problem && { error: fromProblem(problem) };
    });
  }

  async #exchange(results: ReportItem[], writes: Item[], more: Partial<Request>): Promise<Receipts> {
    const agent = this.agent();
    if (!agent) return {};

    const effects = results.flatMap((item) => item.effects ?? []);
    const fields = [
      `"incarnation":${agent.incarnation}`,
      '"max":0',
      `"results":${listOf(results)}`,
      `"effects":[${effects.join()}]`,
      `"writes":${listOf(writes)}`,
    ];

    const path = `/v1/agents/${agent.id}/exchange`;
    const data = Buffer.from(`{${fields.join()}}`);
    return this.http.json({ method: "POST", path, data, shape: RECEIPTS, ...more });
  }

  async #writeAll(writes: Item[], more: Partial<Request>): Promise<Receipts> {
    const data = Buffer.from(`{"writes":${listOf(writes)}}`);
    const request = { method: "POST", path: "/v1/tasks:journal", data, ...more };
    const { results } = await this.http.json<Receipts>({ ...request, shape: { results: [{}] } });
    return { writes: results };
  }
}

function listOf(items: Item[]): string {
  return `[${items.map(({ json }) => json).join()}]`;
}

/** Matches receipts to items by position, which is only safe if each item has one. */
function pairs(items: Item[], receipts: Receipt[] | undefined): [Item, Receipt | undefined][] {
  return receipts?.length === items.length ? items.map((item, at) => [item, receipts[at]]) : [];
}

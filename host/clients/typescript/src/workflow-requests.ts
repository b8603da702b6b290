/** A client's requests about workflows. */

import { invalid, isPlainObject, noOtherOptions } from "./checks.js";
import type { Client } from "./client.js";
import { stringify } from "./json.js";
import type { GraphTask } from "./options.js";
import type { JournalEntry, TaskTree } from "./records.js";
import type { Shape } from "./shape.js";
import { checkSubmitOptions, taskFields } from "./submit.js";
import { segment, type Transport } from "./transport.js";
import { uniqueKey } from "./unique.js";
import { encode, toInline } from "./values.js";
import { emitWarning } from "./warnings.js";

const JOURNAL_PAGE: Shape = {
  entries: [{ name: "string", kind: "string", seq: "number" }],
  more: "boolean",
};

interface JournalPage {
  entries: JournalEntry[];
  more: boolean;
}

export async function journal(http: Transport, id: string): Promise<JournalEntry[]> {
  const request = { method: "GET", path: `/v1/tasks/${segment(id)}/journal`, shape: JOURNAL_PAGE };
  const byName = new Map<string, JournalEntry>();
  for (let after = 0, more = true; more;) {
    const page = await http.json<JournalPage>({ ...request, query: { after } });
    for (const entry of page.entries) {
      // An entry that changes between two pages appears in both.
      byName.delete(entry.name);
      byName.set(entry.name, entry);
      after = entry.seq;
    }
    more = page.more;
  }
  return [...byName.values()];
}

export async function tree(
  http: Transport,
  id: string,
  limit?: number,
  signal?: AbortSignal,
): Promise<TaskTree> {
  const shape: Shape = { tasks: [{ id: "string" }], truncated: "boolean" };
  const path = `/v1/tasks/${segment(id)}/tree`;
  return http.json({ method: "GET", path, query: { limit }, shape, signal, warn: emitWarning });
}

export async function signal(client: Client, id: string, name: string, value: unknown) {
  const path = `/v1/tasks/${segment(id)}/signals/${segment(name)}`;
  const body = { value: await client.store(encode(value).data) };
  await client.http.command({ method: "PUT", path, once: true, warn: emitWarning }, body);
}

export async function supplyResult(http: Transport, id: string, step: string, result: unknown) {
  const path = `/v1/tasks/${segment(id)}/steps/${segment(step)}`;
  const body = { value: toInline(Buffer.from(stringify(result ?? null))) };
  await http.command({ method: "PUT", path, once: true }, body);
}

export async function submitGraph(
  client: Client,
  graph: Record<string, GraphTask>,
  { key = uniqueKey(), ...others }: { key?: string },
): Promise<Record<string, string>> {
  noOtherOptions("submitGraph", others);
  if (!isPlainObject(graph as unknown)) {
    throw invalid("tasks", "an object with a task for each name", graph);
  }
  const tasks = [];
  for (const [name, { capability, input, after = [], ...settings }] of Object.entries(graph)) {
    checkSubmitOptions("submitGraph", settings);
    if ("key" in settings) throw invalid(`${name}.key`, "given for the whole graph", settings.key);
    const { data, contentType } = encode(input);
    // A task without an input may get that of its dependency.
    const given = input !== undefined && {
      input: await client.store(data),
      content_type: contentType,
    };
    const task = { ...given, ...taskFields(capability, settings) };
    tasks.push({ name, after: [after].flat(), task });
  }
  const { http } = client;
  // Quotes keep the key's own quotes and spaces. A header takes one character per byte.
  const quoted = `"${key.replace(/["\\]/g, "\\$&")}"`;
  const headers = { "idempotency-key": Buffer.from(quoted).toString("latin1") };
  const request = { method: "POST", path: "/v1/tasks:graph", query: http.scope(), headers };
  type Submitted = { tasks: Record<string, string> };
  return (await http.json<Submitted>({ ...request, shape: { tasks: {} } }, { tasks })).tasks;
}

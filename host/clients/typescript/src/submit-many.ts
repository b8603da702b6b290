/** Submits any number of tasks in batches. */

import { createHash } from "node:crypto";

import { invalid } from "./checks.js";
import type { Client } from "./client.js";
import { QuorateError, SubmitManyError } from "./errors.js";
import { stringify } from "./json.js";
import { BATCH_BYTES_MAX, BATCH_ITEMS_MAX } from "./merger.js";
import type { SubmitOptions } from "./options.js";
import { foreignAnswer, fromProblem, type Problem } from "./problems.js";
import { checkSubmitOptions, taskFields } from "./submit.js";
import { sleep } from "./time.js";
import type { Transport } from "./transport.js";
import { uniqueKey } from "./unique.js";
import { encode } from "./values.js";

// The API's limit on a task's idempotency key, less the space for an index.
const KEY_BYTES_MAX = 256 - 16;

/** A task's place in the inputs, and its JSON. */
interface Item {
  index: number;
  json: string;
}

export async function submitMany(
  client: Client,
  capability: string | readonly string[],
  inputs: Iterable<unknown>,
  settings: SubmitOptions,
): Promise<string[]> {
  checkSubmitOptions("submitMany", settings);
  // Everything is encoded first, so that a bad input or option submits nothing.
  const encoded = encodeAll(inputs);
  const fields = JSON.parse(stringify(taskFields(capability, settings))) as object;
  if ("idempotency_key" in fields) {
    throw new QuorateError("`submitMany` takes `key`, not `fields.idempotency_key`", "invalid");
  }
  const key = settings.key ?? uniqueKey();
  const isLong = Buffer.byteLength(key) > KEY_BYTES_MAX;
  const prefix = isLong ? createHash("sha256").update(key).digest("hex") : key;

  const ids = new Array<string | undefined>(encoded.length).fill(undefined);
  try {
    let [batch, bytes] = [[] as Item[], 0];
    for (const [index, { data, contentType: content_type }] of encoded.entries()) {
      const [input, idempotency_key] = [await client.store(data), `${prefix}/${index}`];
      const json = JSON.stringify({ input, content_type, idempotency_key, ...fields });
      const size = Buffer.byteLength(json) + 1;
      if (batch.length === BATCH_ITEMS_MAX || bytes + size > BATCH_BYTES_MAX) {
        await submitBatch(client.http, batch, ids);
        [batch, bytes] = [[], 0];
      }
      batch.push({ index, json });
      bytes += size;
    }
    await submitBatch(client.http, batch, ids);
  } catch (error) {
    throw error instanceof QuorateError ? new SubmitManyError(error, ids, key) : error;
  }
  return ids as string[];
}

function encodeAll(inputs: Iterable<unknown>): ReturnType<typeof encode>[] {
  const isOneInput = typeof inputs !== "object" || inputs === null || ArrayBuffer.isView(inputs);
  if (isOneInput || !(Symbol.iterator in inputs)) {
    throw invalid("inputs", "an array or another iterable of inputs", inputs);
  }
  return Array.from(inputs, (input, index) => {
    try {
      const { data, contentType } = encode(input);
      // A generator may yield the same buffer again.
      return { data: Array.isArray(inputs) ? data : Buffer.from(data), contentType };
    } catch (error) {
      if (error instanceof QuorateError) error.message = `input ${index}: ${error.message}`;
      throw error;
    }
  });
}

/** Records each accepted task in `ids`, and sends those again that a node refuses for now. */
async function submitBatch(http: Transport, batch: Item[], ids: (string | undefined)[]) {
  type Outcome = { submitted?: { id: string }; problem?: Problem };
  const deadline = performance.now() + http.timeoutMs;
  for (let pause = 50; batch.length > 0; pause = Math.min(pause * 2, 1_000)) {
    const { tasks } = await http.json<{ tasks: Outcome[] }>({
      method: "POST",
      path: "/v1/tasks",
      query: http.scope(),
      data: Buffer.from(`{"tasks":[${batch.map(({ json }) => json).join()}]}`),
      shape: { tasks: [{}] },
      toLeader: true,
    });
    const errors: QuorateError[] = [];
    batch = batch.filter(({ index }, at) => {
      const { submitted, problem } = tasks[at] ?? {};
      ids[index] = submitted?.id;
      if (ids[index]) return false;
      const error = problem
        ? fromProblem(problem)
        : foreignAnswer(200, JSON.stringify(tasks[at] ?? tasks));
      error.message = `input ${index}: ${error.message}`;
      errors.push(error);
      return true;
    });
    const error = errors.find(({ transient }) => !transient) ?? errors[0];
    if (!error) return;
    if (!error.transient || performance.now() + pause >= deadline) throw error;
    await sleep(Math.max(pause, Math.min(error.retryAfterMs, 1_000)));
  }
}

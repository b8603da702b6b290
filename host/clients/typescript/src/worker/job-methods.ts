/** Makes the object that a handler gets. */

import { checkCount } from "../checks.js";
import { Job } from "../job.js";
import { stringifyForTask } from "../json.js";
import type { CodeOptions } from "../options.js";
import { inputError, libraryError } from "../permanence.js";
import { checkSchema, type Schema, validated } from "../schema.js";
import type { EmittingJob } from "../session/api.js";
import type { Loaded, ReadOptions, TurnState } from "../session/state.js";
import { runCode } from "../workflow/code.js";
import type { Run } from "../workflow/run.js";
import type { Attempt } from "./attempt.js";
import { currentStep } from "./strays.js";

// The API's limits on an event and on those of a step, and the size that it adds to each.
const EVENT_BYTES_MAX = 64 << 10;
const STEP_BYTES_MAX = 1 << 20;
const OVERHEAD_BYTES = 16;

export function makeJob(attempt: Attempt, input: Uint8Array): EmittingJob {
  const { facts, state } = attempt;
  const members = {
    id: facts.id,
    capability: facts.capability,
    contentType: facts.content_type,
    attempt: facts.attempt,
    traceparent: facts.traceparent,
    token: facts.token,
    labels: facts.labels ?? {},
    fairnessKey: facts.fairness_key,
    swarm: facts.swarm,
    session: facts.session,
    // Most handlers never ask for the signal, which is costly to make.
    get signal() {
      return attempt.abort.signal;
    },

    progress: (done: number, note?: string) => attempt.progress(done, note),
    step: (...args: Parameters<Run["step"]>) => attempt.run.step(...args),
    runCode: async (name: string, source: string, options: CodeOptions) =>
      runCode(attempt.run, name, source, options),
    key: (name: string) => attempt.run.key(name),
    spawn: (...args: Parameters<Run["spawn"]>) => attempt.run.spawn(...args),
    all: (awaited: Iterable<unknown>) => attempt.run.all(awaited),
    allSettled: (awaited: Iterable<unknown>) => attempt.run.allSettled(awaited),
    first: (awaited: Iterable<unknown>) => attempt.run.first(awaited),
    waitForSignal: (...args: Parameters<Run["waitForSignal"]>) => attempt.run.waitForSignal(...args),
    sleep: (...args: Parameters<Run["sleep"]>) => attempt.run.sleep(...args),
    patched: (name: string) => attempt.run.patched(name),
    result: (name: string) => attempt.run.result(name),
    send: (...args: Parameters<Run["send"]>) => attempt.run.send(...args),
    parse: (schema: Schema) => parseInput(job, schema),
    emit: (value: unknown) => emit(attempt, value),
    state: state && stateMethods(attempt, state),
  };

  const job: Job = Object.setPrototypeOf(Object.assign(members, { data: input }), Job.prototype);
  return Object.defineProperty(job, "cancelling", { get: () => attempt.cancelling }) as EmittingJob;
}

function emit(attempt: Attempt, value: unknown): void {
  if (!attempt.isTask) throw libraryError("a call has no events, so `emit` needs a task");
  const step = currentStep(attempt);
  if (step ? step.isOver : !attempt.isOpen) return;

  const data = Buffer.from(stringifyForTask("an event", value));
  if (data.length > EVENT_BYTES_MAX) {
    throw libraryError(`an event has ${data.length} bytes; the limit is 64 KiB`);
  }

  const { port } = attempt;
  if (step) {
    const bytes = step.eventBytes + data.length + OVERHEAD_BYTES;
    if (bytes > STEP_BYTES_MAX) {
      throw libraryError("the events of one step exceed 1 MiB; split the step");
    }
    step.eventBytes = bytes;
  } else {
    port.onReaction();
  }
  port.send({ emit: { try: step?.id, data: port.attach(data) } });
}

function stateMethods(attempt: Attempt, state: TurnState): object {
  function changing(): TurnState {
    const step = currentStep(attempt);
    if (!step) return state;
    throw libraryError(
      `the step "${step.name}" changes the state, which a replay would skip; ` +
        "return the value, and set it in the handler",
    );
  }

  async function read<T>(loading: Promise<Loaded<T>>): Promise<T> {
    // A replay skips a step, so its reads have no place in the order of delivery.
    const loaded = await (currentStep(attempt) ? loading : attempt.port.inOrder(loading));
    return loaded();
  }

  async function save(): Promise<void> {
    changing();
    // The handler must not act as if the save had been committed.
    if (!attempt.isOpen && !attempt.port.cancel) return new Promise(() => undefined);
    await state.save();
  }

  return {
    get: (key: string, fallback?: unknown, options?: ReadOptions) => {
      if (options) checkReadOptions(options);
      return read(state.get(key, fallback, options ?? {}));
    },
    keys: () => read(state.keys()),
    set: (key: string, value: unknown) => changing().set(key, value),
    append: (key: string, item: unknown) => changing().append(key, item),
    replaceLast: (key: string, item: unknown) => changing().replaceLast(key, item),
    delete: (key: string) => changing().delete(key),
    save,
  };
}

function checkReadOptions(options: ReadOptions): void {
  const { schema, last } = options;
  checkPermanently(() => checkCount("last", last));
  if (schema !== undefined || !Object.hasOwn(options, "last")) requireSchema(schema);
}

function requireSchema(schema: unknown): void {
  checkPermanently(() => checkSchema("schema", schema));
}

function checkPermanently(check: () => void): void {
  try {
    check();
  } catch (error) {
    // The next attempt would repeat the bad argument.
    throw libraryError((error as Error).message);
  }
}

function parseInput(job: Job, schema: Schema): unknown {
  requireSchema(schema);

  let input;
  try {
    input = job.json();
  } catch (cause) {
    throw inputError(`the input is not JSON: ${(cause as Error).message}`);
  }
  return validated(schema, input, "the input", inputError);
}

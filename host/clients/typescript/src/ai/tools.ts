/** Makes each call of a tool a step. */

import type { Tool, ToolExecutionOptions, ToolResultPart, ToolSet } from "ai";

import { localContext } from "../async-context.js";
import { CancelledError } from "../workflow/api.js";
import { describeCall } from "./events.js";
import type { History } from "./history.js";
import type { AgentRun } from "./run.js";

const currentKey = localContext<string>();

/** In a tool, returns an idempotency key for the call, which is the same in every attempt. */
export function idempotencyKey(): string {
  const key = currentKey.getStore();
  if (key === undefined) throw new Error("call `idempotencyKey` in a tool that `runAgent` runs");
  return key;
}

export function recordedTools(tools: ToolSet, run: AgentRun, history: History): ToolSet {
  const recorded = Object.entries(tools).map(([name, tool]) => {
    if (!tool.execute) return [name, tool];

    const execute = (input: unknown, options: ToolExecutionOptions<unknown>) =>
      run.attempt(() => call({ name, tool, input, options }, run, history));
    return [name, { ...tool, execute }];
  });
  return Object.fromEntries(recorded) as ToolSet;
}

interface Call {
  name: string;
  tool: Tool;
  input: unknown;
  options: ToolExecutionOptions<unknown>;
}

async function call({ name, tool, input, options }: Call, run: AgentRun, history: History) {
  const { toolCallId } = options;
  const step = run.name(`${name}:${toolCallId}`);

  async function execute(signal?: AbortSignal): Promise<unknown> {
    const abortSignal = AbortSignal.any([signal, options.abortSignal].flatMap((it) => it ?? []));
    return currentKey.run(run.job.key(step), () =>
      finalOutput(tool.execute?.(input, { ...options, abortSignal })),
    );
  }

  if (run.hasEvents) run.job.emit({ type: "tool", ...describeCall(toolCallId, name, input) });
  await history.saveBegun(toolCallId);

  let output;
  try {
    output = await run.step(step, execute, run.options.toolStep);
  } catch (error) {
    if (error instanceof CancelledError && !error.inDoubt.includes(step)) {
      history.onNotBegun(toolCallId);
    }
    throw error;
  }

  if (run.hasEvents) run.job.emit({ type: "result", call: toolCallId, outcome: "success" });
  const forModel = await tool.toModelOutput?.({ toolCallId, input, output });
  await history.saveResult(toolCallId, forModel ?? modelOutputOf(output));
  return output;
}

/** A generator yields preliminary outputs, and the model gets only its last. */
async function finalOutput(returned: unknown): Promise<unknown> {
  if (!(Symbol.asyncIterator in Object(returned))) return returned;

  let last;
  for await (const output of returned as AsyncIterable<unknown>) last = output;
  return last;
}

function modelOutputOf(output: unknown): ToolResultPart["output"] {
  if (typeof output === "string") return { type: "text", value: output };
  return { type: "json", value: JSON.parse(JSON.stringify(output ?? null)) as null };
}

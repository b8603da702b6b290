/** Runs an agent of the Vercel AI SDK as a workflow. Needs version 7 of the package `ai`. */

import {
  type APICallError,
  type AgentCallParameters,
  type GenerateTextResult,
  type ModelMessage,
  type Output,
  ToolLoopAgent,
  type ToolLoopAgentSettings,
  type ToolSet,
} from "ai";

import type { EmittingJob } from "../session/api.js";
import { CancelledError, StepFailedError } from "../workflow/api.js";
import { awaitingApprovals } from "./approvals.js";
import { History } from "./history.js";
import { recordedModel } from "./model.js";
import { AgentRun, type RunAgentOptions } from "./run.js";
import { recordedTools } from "./tools.js";

export type { RunAgentOptions } from "./run.js";
export { idempotencyKey } from "./tools.js";

type Settings = ToolLoopAgentSettings<never, ToolSet>;

// The statuses with which providers refuse the content or the size of a request.
const REFUSALS = [400, 413, 422];

/**
 * Calls `agent.generate`, with each model request and tool call as a step, and each approval as a
 * signal. `agent` is a `ToolLoopAgent` or its settings. Other options go to `agent.generate`.
 *
 * The model never sees a Stop or a tool's exception. Those are thrown here, as `CancelledError` and
 * `StepFailedError`, once the history has the turn so far.
 */
export async function runAgent<
  CALL_OPTIONS = never,
  TOOLS extends ToolSet = Record<string, never>,
  CONTEXT extends Record<string, unknown> = Record<string, unknown>,
  OUTPUT extends Output.Output = never,
>(
  job: EmittingJob,
  agent:
    | ToolLoopAgent<CALL_OPTIONS, TOOLS, CONTEXT, OUTPUT>
    | ToolLoopAgentSettings<CALL_OPTIONS, TOOLS, CONTEXT, OUTPUT>,
  prompt: string | ModelMessage[],
  options?: RunAgentOptions &
    Omit<AgentCallParameters<CALL_OPTIONS, TOOLS, CONTEXT>, "prompt" | "messages">,
): Promise<GenerateTextResult<TOOLS, CONTEXT, OUTPUT>> {
  const given: RunAgentOptions = options ?? {};
  const { history: key, historyTurns, events, approvalTimeoutMs, ...rest } = given;
  const { modelStep, toolStep, ...callOptions } = rest;
  const settings = ("generate" in agent ? agent.settings : agent) as unknown as Settings;

  // The run gets its name before any wait, which could reorder concurrent runs.
  const run = new AgentRun(job, { events, approvalTimeoutMs, modelStep, toolStep });
  const history = await History.load(job, key, historyTurns, prompt);
  const recorded = recordedAgent(settings, run, history);

  const generate = () =>
    run.guard(() => recorded.generate({ ...callOptions, messages: history.input }));
  const generateWithoutStoppedPrompts = async (error: unknown) => {
    // A message that the provider refuses must not fail each turn after the Stop that ends its own.
    if (isRefusal(error) && (await history.dropStoppedPrompts())) return generate();
    throw error;
  };

  try {
    const result = await generate().catch(generateWithoutStoppedPrompts);
    history.complete(result.responseMessages);
    return result as unknown as GenerateTextResult<TOOLS, CONTEXT, OUTPUT>;
  } catch (error) {
    if (error instanceof CancelledError) await history.saveStopped(error);
    throw error;
  }
}

/** Wraps the model and the tools last, because `prepareCall` and `prepareStep` may replace them. */
function recordedAgent(settings: Settings, run: AgentRun, history: History) {
  return new ToolLoopAgent<never, ToolSet>({
    ...settings,
    async prepareCall(given) {
      const call = (await settings.prepareCall?.(given)) ?? given;
      const { tools = {}, toolApproval, prepareStep } = call as unknown as Settings;

      const prepareRecordedStep: typeof prepareStep = async (step) => {
        run.check();
        history.onStep(step.responseMessages);

        const prepared = await prepareStep?.(step);
        return { ...prepared, model: recordedModel(prepared?.model ?? step.model, run, history) };
      };
      return {
        ...call,
        tools: recordedTools(tools, run, history),
        toolApproval: awaitingApprovals(toolApproval, tools, run, history),
        prepareStep: prepareRecordedStep,
      } as typeof call;
    },
  });
}

function isRefusal(error: unknown): boolean {
  // A replay gets a copy of the cause, which has only its plain fields.
  const cause = error instanceof StepFailedError ? (error.cause as APICallError) : undefined;
  return REFUSALS.includes(cause?.statusCode ?? 0);
}

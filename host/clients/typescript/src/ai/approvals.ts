/** Answers the SDK's requests for a user's approval with signals. */

import type { ToolApprovalConfiguration, ToolApprovalStatus, ToolSet } from "ai";

import type { Payload } from "../values.js";
import { describeCall } from "./events.js";
import type { History } from "./history.js";
import { type AgentRun, digest } from "./run.js";

type Configuration = ToolApprovalConfiguration<ToolSet, Record<string, unknown>>;
type PerTool = Exclude<Configuration, (...args: never[]) => unknown>;
type Rule = Extract<PerTool[string], (...args: never[]) => unknown>;

/** Returns a configuration that waits for the user wherever the given one would end the run. */
export function awaitingApprovals(
  configured: Configuration | undefined,
  tools: ToolSet,
  run: AgentRun,
  history: History,
): Configuration {
  async function decide(status: ToolApprovalStatus, call: string, tool: string, input: unknown) {
    const type = typeof status === "object" ? status.type : status;
    if (type !== "user-approval") return status;

    // An answer must fit no other turn, nor other arguments after a retry from an earlier step.
    const subject = [run.job.id, run.name(`approval:${call}`), tool, input];
    const signal = `approve-${digest(JSON.stringify(subject))}`;

    // A turn that waits for an approval may end without another attempt.
    await run.attempt(() => history.save());
    run.job.emit({ type: "approval", signal, ...describeCall(call, tool, input) });
    const verdict = verdictOf(await run.waitForSignal(signal));
    run.job.emit({ type: "decision", signal, approved: verdict.type === "approved" });

    if (verdict.type === "denied") history.onDenied(call, verdict.reason);
    return verdict;
  }

  if (typeof configured === "function") {
    return async (options) => {
      const { toolCallId, toolName, input } = options.toolCall;
      return decide(await configured(options), toolCallId, toolName, input);
    };
  }

  const rules = Object.entries(tools).map(([name, tool]): [string, Rule] => {
    const own = configured && Object.hasOwn(configured, name) ? configured[name] : undefined;
    const rule = own ?? ruleOf(tool);
    return [
      name,
      async (input, options) => {
        const status = typeof rule === "function" ? await rule(input, options) : rule;
        return decide(status, options.toolCallId, name, input);
      },
    ];
  });
  return Object.fromEntries(rules);
}

/** Translates a tool's own `needsApproval`. */
function ruleOf({ needsApproval }: ToolSet[string]): Rule {
  return async (input, { toolCallId, messages, toolContext: context }) => {
    const isNeeded =
      typeof needsApproval === "function"
        ? await needsApproval(input as never, { toolCallId, messages, context })
        : needsApproval;
    return isNeeded ? "user-approval" : "not-applicable";
  };
}

function verdictOf(answer: Payload | undefined): { type: "approved" | "denied"; reason?: string } {
  if (!answer) return { type: "denied", reason: "The tool call was not approved in time." };

  let value: unknown;
  try {
    value = answer.json();
  } catch {
    value = Buffer.from(answer.data).toString();
  }

  if (value === true) return { type: "approved" };
  const ending = value && typeof value === "string" ? `: ${value}` : ".";
  return { type: "denied", reason: `The tool call was denied${ending}` };
}

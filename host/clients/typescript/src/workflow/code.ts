/** Runs the tools of `runCode`. The core calls the runner, and decides which calls are made. */

import { invalid, noOtherOptions } from "../checks.js";
import { PermanentError } from "../errors.js";
import { stringify } from "../json.js";
import type { CodeOptions, StepOptions } from "../options.js";
import type { Payload } from "../values.js";
import { CodeError, type CodeResult, StepFailedError } from "./api.js";
import type { Run } from "./run.js";
import { stepRequest } from "./step.js";

type Tool = (...args: unknown[]) => unknown;
/** Returns a call's tool with its arguments, or throws if they do not fit. */
type Bind = (call: Call) => () => unknown;

/** A tool's failure is final for the code, so no later attempt can make up for a short outage. */
const TOOL_RETRIES = 3;

/** The crate `quorate-worker` specifies these. */
interface Verdict {
  calls?: Call[];
  next?: string;
  value?: unknown;
  error?: { type: string; message: string; line: number | null };
  printed: string;
}

interface Call {
  tool: string;
  arguments: unknown[];
  keywords: object;
  check?: string;
  signal?: string;
  step: string;
  once?: boolean;
}

export async function runCode(
  run: Run,
  name: string,
  source: string,
  options: CodeOptions,
): Promise<CodeResult> {
  let verdict = (await run.firstVerdict(name, () => encodeCode(source, options))) as Verdict;

  const { language, tools = {}, backoffMs, timeoutMs } = options;
  const retries = options.retries ?? Math.max(run.stepRetries, TOOL_RETRIES);
  const mayRound = language === "python";
  const functions = new Map(Object.entries(tools) as [string, Tool][]);
  const bind = (call: Call) => bound(call, functions.get(call.tool), mayRound);
  const stepOptions = { retries, backoffMs, timeoutMs };

  while (verdict.next !== undefined) {
    const calls = verdict.calls ?? [];
    await Promise.all(calls.map((call) => makeCall(run, call, bind, stepOptions)));
    verdict = (await run.nextVerdict(verdict.next)) as Verdict;
  }

  const { value = null, printed, error } = verdict;
  if (mayRound && isRounded(value)) {
    const message = "return a number beyond 2^53 as a string";
    return { value: null, printed, error: new CodeError("LimitError", message) };
  }
  if (!error) return { value, printed };
  return { value, printed, error: new CodeError(error.type, error.message, error.line ?? undefined) };
}

/** The core checks the language, and the names of the tools. */
function encodeCode(source: unknown, options: CodeOptions): Uint8Array {
  if (typeof source !== "string") throw invalid("source", "a string", source);
  if (typeof options !== "object" || !options) throw invalid("options", "an object", options);

  const { language, tools = {}, approve = [], once = [], ...rest } = options;
  const { retries, backoffMs, timeoutMs, ...others } = rest;
  noOtherOptions("runCode", others);
  stepRequest(() => undefined, { retries, backoffMs, timeoutMs }, 0);

  const isPlain = Object.prototype.toString.call(tools) === "[object Object]";
  if (!isPlain || Object.values(tools).some((tool) => typeof tool !== "function")) {
    throw invalid("tools", "an object of functions", tools);
  }
  for (const [option, names] of Object.entries({ approve, once })) {
    if (!Array.isArray(names)) throw invalid(option, "an array of the names of tools", names);
  }

  // A model's text may have a lone surrogate, which this replaces.
  const text = Buffer.from(source).toString();
  return Buffer.from(stringify({ language, source: text, tools: Object.keys(tools), approve, once }));
}

async function makeCall(run: Run, call: Call, bind: Bind, options: StepOptions) {
  const stepOptions = call.once ? { ...options, retries: 0, once: true } : options;

  try {
    if (call.check !== undefined && call.signal !== undefined) {
      await run.step(call.check, () => void bind(call), { retries: 0 });
      const isApproved = (await run.waitForSignal(call.signal)) as Payload;
      if (!isApproved.json()) return;
    }
    await run.step(call.step, async () => toJson(await bind(call)()), stepOptions);
  } catch (error) {
    // The core passes a step's result or failure to the code.
    if (!(error instanceof StepFailedError)) throw error;
  }
}

function bound(call: Call, tool: Tool | undefined, mayRound: boolean): () => unknown {
  // Earlier code may have recorded the call.
  if (!tool) throw new PermanentError("the tool no longer exists");

  // A function does not tell the names of its parameters, and a guess could pay the wrong amount.
  if (Object.keys(call.keywords).length > 0) {
    throw new PermanentError("the arguments do not fit: pass them by position, without keywords");
  }
  // A rounded id would name another record.
  if (mayRound && isRounded(call.arguments)) {
    throw new PermanentError("the arguments do not fit: pass a number beyond 2^53 as a string");
  }

  // A try may change its arguments, and the next one must get those that were approved.
  return () => tool(...(JSON.parse(JSON.stringify(call.arguments)) as unknown[]));
}

function toJson(result: unknown): unknown {
  try {
    return JSON.parse(stringify(result ?? null));
  } catch (error) {
    const reason = (error as Error).message;
    throw new PermanentError(`the tool has run, but its result is not JSON: ${reason}`);
  }
}

/** Whether parsing may have changed a number, because Python has larger integers. */
function isRounded(value: unknown): boolean {
  if (typeof value === "number") return Math.abs(value) > Number.MAX_SAFE_INTEGER;
  return typeof value === "object" && value !== null && Object.values(value).some(isRounded);
}

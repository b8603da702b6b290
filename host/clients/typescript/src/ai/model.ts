/** Makes each request of a model a step, which emits the tokens and records the whole response. */

import { gateway, type LanguageModel, wrapLanguageModel } from "ai";

import { Tokens } from "./events.js";
import type { History } from "./history.js";
import { restoreFile, toJsonForm } from "./json-form.js";
import type { AgentRun } from "./run.js";

type Model = ReturnType<typeof wrapLanguageModel>;
type Request = Parameters<Model["doGenerate"]>[0];
export type Response = Awaited<ReturnType<Model["doGenerate"]>>;
type Content = Response["content"][number];
type Block = Extract<Content, { type: "text" | "reasoning" }>;

export function recordedModel(given: LanguageModel, run: AgentRun, history: History): Model {
  const provider = globalThis.AI_SDK_DEFAULT_PROVIDER ?? gateway;
  const named = typeof given === "string" ? provider.languageModel(given) : given;

  async function wrapGenerate({ model, params }: { model: Model; params: Request }) {
    const request = async (signal?: AbortSignal) => {
      const abortSignal = AbortSignal.any([signal, params.abortSignal].flatMap((it) => it ?? []));
      const response = run.hasEvents
        ? await collect(model, { ...params, abortSignal }, new Tokens(run.job))
        : await model.doGenerate({ ...params, abortSignal });
      return toRecord(response);
    };

    // Without the model's id in the name, a deploy can change the model while a task waits.
    const options = { interruptible: true, ...run.options.modelStep };
    const response = fromRecord(await run.step(run.name("model"), request, options));
    history.onResponse(response.content);
    return response;
  }

  const recorded = wrapLanguageModel({ model: named, middleware: { wrapGenerate } });
  // The peer dependency allows any version, so that projects with another can install this package.
  if (recorded.specificationVersion !== "v4") {
    throw new TypeError("quorate/ai needs version 7 of the package `ai`; run `npm install ai@7`");
  }
  return recorded;
}

/** Streams a response, and returns what `doGenerate` would. */
async function collect(model: Model, request: Request, tokens: Tokens): Promise<Response> {
  const { stream } = await model.doStream(request);
  const response: Partial<Response> = {};
  const content: Content[] = [];
  const blocks = new Map<string, Block>();

  function blockOf(part: { type: string; id: string } & Pick<Block, "providerMetadata">): Block {
    const type = part.type.startsWith("text") ? "text" : "reasoning";
    const id = `${type}/${part.id}`;

    let block = blocks.get(id);
    if (!block || part.type.endsWith("start")) {
      block = { type, text: "" } as Block;
      blocks.set(id, block);
      content.push(block);
    }
    block.providerMetadata = part.providerMetadata ?? block.providerMetadata;
    return block;
  }

  for await (const part of stream) {
    switch (part.type) {
      case "text-start":
      case "reasoning-start":
      case "reasoning-end":
        blockOf(part);
        break;
      case "text-end":
        Object.assign(blockOf(part), { citations: part.citations });
        break;
      case "text-delta":
      case "reasoning-delta":
        blockOf(part).text += part.delta;
        tokens.add(part.type === "text-delta" ? "text" : "thinking", part.delta);
        break;
      case "stream-start":
        response.warnings = part.warnings;
        break;
      case "response-metadata":
        response.response = { ...response.response, ...part };
        break;
      case "finish":
        response.finishReason = part.finishReason;
        response.usage = part.usage;
        response.providerMetadata = part.providerMetadata;
        break;
      case "error":
        throw part.error;
      case "tool-input-start":
      case "tool-input-delta":
      case "tool-input-end":
      case "ping":
      case "raw":
        break;
      default:
        content.push(part);
    }
  }
  tokens.flush();

  const { finishReason, usage, warnings = [] } = response;
  if (!finishReason || !usage || finishReason.unified === "error") {
    throw new Error("the model's response is incomplete");
  }
  return { ...response, content, finishReason, usage, warnings };
}

/** Leaves out the request, which has the whole conversation, and the HTTP response. */
function toRecord(whole: Response): Response {
  const { id, modelId, timestamp } = whole.response ?? {};
  return toJsonForm({ ...whole, request: undefined, response: { id, modelId, timestamp } });
}

function fromRecord(record: Response): Response {
  record.content.forEach(restoreFile);

  const timestamp = record.response?.timestamp && new Date(record.response.timestamp);
  return { ...record, response: { ...record.response, timestamp } };
}

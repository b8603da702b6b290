/**
 * Keeps an agent's messages in the session's state, also those of a turn that does not complete.
 *
 * Each item of the list is one turn. Every tool call in it has a result, without which providers
 * refuse a conversation.
 */

import type { AssistantContent, ModelMessage, ToolResultPart } from "ai";

import type { EmittingJob, SavableState, SessionJob } from "../session/api.js";
import type { CancelledError } from "../workflow/api.js";
import { textOf } from "./events.js";
import { restoreFile, toJsonForm } from "./json-form.js";
import type { Response } from "./model.js";

type Output = ToolResultPart["output"];

const NOT_RUN: Output = { type: "text", value: "The turn ended before this tool was run." };
const UNKNOWN: Output = {
  type: "text",
  value: "The outcome is unknown: the turn ended during this call, which may have had its effect.",
};

export class History {
  #store?: { state: SavableState; key: string; hasTurn: boolean };
  #earlier: ModelMessage[][] = [];
  // The messages of the SDK's finished steps, and the response whose tools are being called.
  #finished: readonly ModelMessage[] = [];
  #response: Exclude<AssistantContent, string> = [];
  readonly #outputs = new Map<string, Output>();

  private constructor(private readonly prompt: ModelMessage[]) {}

  /** Without a `key`, the history is empty and stores nothing. */
  static async load(
    job: EmittingJob,
    key: string | undefined,
    last: number | undefined,
    prompt: string | ModelMessage[],
  ): Promise<History> {
    const isText = typeof prompt === "string";
    const history = new History(isText ? [{ role: "user", content: prompt }] : prompt);
    if (key === undefined) return history;

    if (job.session === undefined) throw new TypeError("`history` needs a turn of a session");
    const { state } = job as SessionJob;
    const turns: unknown = await (last === undefined
      ? state.get(key, [])
      : state.get(key, [], { last }));
    if (!Array.isArray(turns) || !turns.every(Array.isArray)) {
      throw new TypeError(`the state's "${key}" is not a list of turns, each a list of messages`);
    }

    history.#store = { state, key, hasTurn: false };
    history.#earlier = turns;
    for (const { content } of history.#earlier.flat()) {
      if (Array.isArray(content)) content.forEach(restoreFile);
    }
    return history;
  }

  get input(): ModelMessage[] {
    return [...this.#earlier.flat(), ...this.prompt];
  }

  onStep(finished: readonly ModelMessage[]): void {
    this.#finished = finished;
    this.#response = [];
    this.#outputs.clear();
  }

  /** Keeps the text and the calls, until the SDK has made its own messages of the response. */
  onResponse(content: Response["content"]): void {
    for (const part of content) {
      if (part.type === "text" && part.text) this.#response.push({ type: "text", text: part.text });
      if (part.type !== "tool-call" || part.providerExecuted) continue;

      const { type, toolCallId, toolName } = part;
      this.#response.push({ type, toolCallId, toolName, input: parseInput(part.input) });
    }
  }

  onDenied(call: string, reason: string | undefined): void {
    this.#outputs.set(call, { type: "execution-denied", reason });
  }

  onNotBegun(call: string): void {
    this.#outputs.delete(call);
  }

  save(): Promise<void> {
    return this.#save([]);
  }

  saveBegun(call: string): Promise<void> {
    return this.saveResult(call, UNKNOWN);
  }

  saveResult(call: string, output: Output): Promise<void> {
    this.#outputs.set(call, output);
    return this.save();
  }

  saveStopped(cancel: CancelledError): Promise<void> {
    const text = textOf(cancel.events);
    return this.#save(text.trim() ? [{ role: "assistant", content: text }] : []);
  }

  complete(replies: readonly ModelMessage[]): void {
    // A run ends at a call of a tool that has no `execute`.
    this.#write([...replies, ...answersTo(replies, new Map())]);
  }

  /**
   * Removes the unanswered messages of stopped turns, if this turn has no response yet. Returns
   * whether there were any.
   */
  async dropStoppedPrompts(): Promise<boolean> {
    const isAnswered = (turn: ModelMessage[]) => turn.some(({ role }) => role === "assistant");
    const kept = this.#earlier.map(isAnswered).lastIndexOf(true) + 1;
    const dropped = this.#earlier.length - kept;
    if (!this.#store || this.#finished.length + this.#response.length > 0 || !dropped) return false;

    const { state, key } = this.#store;
    state.set(key, (await state.get<unknown[]>(key, [])).slice(0, -dropped));
    this.#earlier.length = kept;
    return true;
  }

  async #save(ending: ModelMessage[]): Promise<void> {
    const content = this.#response;
    const open: ModelMessage[] = content.length > 0 ? [{ role: "assistant", content }] : [];

    this.#write([...this.#finished, ...open, ...answersTo(open, this.#outputs), ...ending]);
    await this.#store?.state.save();
  }

  #write(replies: ModelMessage[]): void {
    if (!this.#store) return;
    const { state, key, hasTurn } = this.#store;
    const turn = toJsonForm([...this.prompt, ...replies]);

    if (hasTurn) state.replaceLast(key, turn);
    else state.append(key, turn);
    this.#store.hasTurn = true;
  }
}

/** Returns a message with a result for each call that has none, if there are any. */
function answersTo(
  messages: readonly ModelMessage[],
  outputs: ReadonlyMap<string, Output>,
): ModelMessage[] {
  const answers = new Map<string, ToolResultPart>();
  for (const { content } of messages) {
    for (const part of typeof content === "string" ? [] : content) {
      if (part.type === "tool-result") answers.delete(part.toolCallId);
      if (part.type !== "tool-call" || part.providerExecuted) continue;

      const { toolCallId, toolName } = part;
      const output = outputs.get(toolCallId) ?? NOT_RUN;
      answers.set(toolCallId, { type: "tool-result", toolCallId, toolName, output });
    }
  }
  return answers.size > 0 ? [{ role: "tool", content: [...answers.values()] }] : [];
}

/** Providers refuse a call whose input is no object, even one that the model has made. */
function parseInput(json: string): unknown {
  try {
    const input: unknown = JSON.parse(json);
    return input && typeof input === "object" ? input : {};
  } catch {
    return {};
  }
}

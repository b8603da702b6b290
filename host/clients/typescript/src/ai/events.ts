/** The events of docs/guides/ai-sdks.md, within the limits on their size. */

import type { EmittingJob } from "../session/api.js";

// An event may have 64 KiB, and JSON takes up to 6 bytes for a UTF-16 code unit.
const TEXT_PIECE = /[^]{1,4096}/gu;
const ARGS_BYTES_MAX = 48 << 10;
// A step may emit 1 MiB, of which a token's envelope takes about 50 bytes. So a long response gets
// this many events of one token, and then larger ones.
const SINGLE_TOKENS_MAX = 2048;
const JOINED_CHARACTERS = 256;

/** Emits the tokens of one response. */
export class Tokens {
  #type = "text";
  #text = "";
  #emitted = 0;

  constructor(private readonly job: EmittingJob) {}

  add(type: "text" | "thinking", text: string): void {
    if (type !== this.#type) {
      this.flush();
      this.#type = type;
    }

    this.#text += text;
    if (this.#emitted < SINGLE_TOKENS_MAX || this.#text.length >= JOINED_CHARACTERS) this.flush();
  }

  flush(): void {
    for (const text of this.#text.match(TEXT_PIECE) ?? []) {
      this.job.emit({ type: this.#type, text });
      this.#emitted++;
    }
    this.#text = "";
  }
}

/** Joins the tokens of an answer. An aborted tool may have emitted anything. */
export function textOf(events: readonly unknown[]): string {
  const tokens = events as ({ type?: unknown; text?: unknown } | null)[];
  return tokens.map((event) => (event?.type === "text" ? event.text : "")).join("");
}

export function describeCall(call: string, tool: string, input: unknown): object {
  const fits = Buffer.byteLength(JSON.stringify(input ?? null)) <= ARGS_BYTES_MAX;
  return { call, tool, args: fits ? (input ?? null) : null };
}

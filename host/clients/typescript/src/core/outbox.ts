/** Collects the commands of one turn of the event loop, and sends them as one batch. */

import type { Link } from "./link.js";
import type { Command, Span } from "./messages.js";

// Enough for the values of most turns. A larger buffer is dropped with its batch.
const BUFFER_BYTES = 64 << 10;
// `JSON.stringify` escapes a surrogate only if it is unpaired, and the core would refuse that.
const UNPAIRED_SURROGATE = /(\\\\)|\\ud[89a-f]../g;

export interface Poked {
  /** Called once every promise callback that was due has run. */
  onQuiet(): void;
}

export class Outbox {
  #commands: [job: number, Command][] = [];
  #buffer = new Uint8Array(BUFFER_BYTES);
  #length = 0;
  #poked = new Set<Poked>();
  #isScheduled = false;

  constructor(private readonly link: Link) {}

  /** The commands for the worker as a whole have the job 0. */
  send(job: number, command: Command): void {
    this.#commands.push([job, command]);
    this.#schedule();
  }

  /** Marks the start of a batch of news. That alone is not worth a batch of commands. */
  onNews(): void {
    this.#commands.push([0, "seen"]);
  }

  /** Copies bytes for the next command. */
  attach(bytes: Uint8Array): Span {
    const start = this.#length;
    this.#length += bytes.byteLength;

    if (this.#length > this.#buffer.length) {
      const larger = new Uint8Array(this.#length + this.#buffer.length);
      larger.set(this.#buffer.subarray(0, start));
      this.#buffer = larger;
    }
    this.#buffer.set(bytes, start);
    return [start, this.#length];
  }

  /** Calls `onQuiet` at the end of this turn, before its batch is sent. */
  poke(poked: Poked): void {
    this.#poked.add(poked);
    this.#schedule();
  }

  /** Sends the commands so far, without waiting for the end of the turn. */
  flush(): void {
    if (this.#commands.length === 0) return;

    let messages = JSON.stringify(this.#commands);
    if (messages.includes("\\ud")) {
      messages = messages.replace(UNPAIRED_SURROGATE, (_, kept?: string) => kept ?? "\ufffd");
    }
    const data = this.#buffer.slice(0, this.#length);

    this.#commands = [];
    this.#length = 0;
    if (this.#buffer.length > BUFFER_BYTES) this.#buffer = new Uint8Array(BUFFER_BYTES);
    this.link.send({ messages, data });
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(this.#endTurn);
  }

  readonly #endTurn = (): void => {
    const poked = this.#poked;
    this.#poked = new Set();
    for (const one of poked) one.onQuiet();

    this.#isScheduled = false;
    if (this.#poked.size > 0) this.#schedule();
    this.flush();
  };
}

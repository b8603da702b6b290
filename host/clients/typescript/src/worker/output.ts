import { STREAM_IDLE_MS, STREAM_PERIOD_MS, untilTick } from "../pacing.js";
import { checkSize, OUTPUT_BYTES_MAX } from "../values.js";

/** The API's limit on a call's reply. It also bounds what a call's generator may run ahead. */
export const REPLY_BYTES_MAX = 1 << 20;
// In base64, this still fits into 1 MiB, which is nginx's default limit on a request.
const CHUNK_BYTES_MAX = 512 << 10;

type Send = (offset: number, chunk: Uint8Array) => Promise<void>;

/**
 * The bytes that a generator has produced. They are sent in the background, one chunk at a time, so
 * parts that arrive meanwhile are merged. After `send` has failed, they are only collected.
 */
export class Output {
  /** Whether the node may have received a chunk. */
  isStreamed = false;
  #buffer = Buffer.alloc(0);
  // Offsets in the whole output: the start of the buffer, the end of what the node has
  // acknowledged, and the end of what was written.
  #start = 0;
  #sent = 0;
  #end = 0;
  #sending?: Promise<void>;
  #sentAt = -Infinity;
  #endPause?: () => void;

  /** A task's output is a preview, so its result repeats the bytes that were sent. */
  constructor(
    private readonly kind: "task" | "call",
    private send?: Send,
  ) {}

  /** Copies a part, so the handler may reuse its buffer. Holds a call back while the node is behind. */
  async write(part: Uint8Array): Promise<void> {
    checkSize(this.#end + part.byteLength);
    if (this.#end + part.byteLength > this.#start + this.#buffer.length) {
      const { offset, data } = this.remainder();
      const capacity = Math.min(2 * (data.byteLength + part.byteLength), OUTPUT_BYTES_MAX);
      this.#buffer = Buffer.alloc(capacity);
      this.#buffer.set(data);
      this.#start = offset;
    }
    this.#buffer.set(part, this.#end - this.#start);
    this.#end += part.byteLength;
    this.#sendNext();
    if (this.kind === "call") await this.flush(REPLY_BYTES_MAX);
  }

  /** Waits until at most `unsentMax` bytes are unsent, or nothing more can be sent. */
  async flush(unsentMax = 0): Promise<void> {
    while (this.#sending && this.#end - this.#sent > unsentMax) {
      // The handler is waiting, so a pause would delay its end and not only a chunk.
      this.#endPause?.();
      await this.#sending;
    }
  }

  /** The bytes that the result or reply must carry, and their offset in the whole output. */
  remainder(): { offset: number; data: Uint8Array } {
    const offset = this.kind === "call" ? this.#sent : 0;
    return { offset, data: this.#buffer.subarray(offset - this.#start, this.#end - this.#start) };
  }

  /** Starts no further chunk. */
  close(): void {
    this.send = undefined;
  }

  #sendNext(): void {
    if (this.#sending || !this.send || this.#sent === this.#end) return;
    this.#sending = this.#sendChunk()
      .catch(() => this.close())
      .then(() => {
        this.#sending = undefined;
        this.#sendNext();
      });
  }

  async #sendChunk(): Promise<void> {
    // A small chunk can wait, to share a request with those of other jobs.
    const isStreaming = performance.now() < this.#sentAt + STREAM_IDLE_MS;
    const isSmall = this.#end - this.#sent < CHUNK_BYTES_MAX;
    if (isStreaming && isSmall) await this.#pauseUntilTick();
    if (!this.send) return;

    const end = Math.min(this.#end, this.#sent + CHUNK_BYTES_MAX);
    const chunk = this.#buffer.subarray(this.#sent - this.#start, end - this.#start);
    this.isStreamed = true;
    await this.send(this.#sent, chunk);
    this.#sent = end;
    this.#sentAt = performance.now();
  }

  #pauseUntilTick(): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, untilTick(STREAM_PERIOD_MS));
      this.#endPause = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }
}

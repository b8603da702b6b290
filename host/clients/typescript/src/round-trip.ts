/** One HTTP request to one node, and the ways to read its response. */

import * as http from "node:http";
import * as https from "node:https";
import type { Duplex } from "node:stream";

import { fromAnswer } from "./problems.js";
import { TIMER_MS_MAX } from "./time.js";

const CONNECT_TIMEOUT_MS = 2_000;
// A timer that is this late has waited for this process, so it says nothing about the node.
const STALL_MS = 250;
/** A node sends a comment on an idle stream every ten seconds. */
export const STREAM_SILENCE_MS = 25_000;

export interface ServerEvent {
  name: string;
  id: string;
  data: unknown;
}

export class RoundTrip {
  connected = false;
  timedOut = false;
  /** The connection, once the server has granted the upgrade that the request asked for. */
  upgraded?: Duplex;
  readonly response: Promise<http.IncomingMessage>;
  readonly #request: http.ClientRequest;
  #timer?: NodeJS.Timeout;
  #silenceTimer?: NodeJS.Timeout;

  constructor(url: string, options: https.RequestOptions, limitMs: number, data?: Uint8Array) {
    const secure = url.startsWith("https:");
    const ends = performance.now() + limitMs;
    const request = (this.#request = (secure ? https : http).request(url, options));
    this.limit(Math.min(limitMs, CONNECT_TIMEOUT_MS));
    // The body is held back until the connection stands, so `connected` says if it may be sent.
    const send = () => {
      this.connected = true;
      this.limit(Math.max(ends - performance.now(), Math.min(limitMs, STALL_MS)));
      request.end(data);
    };
    request.on("socket", (socket) => {
      if (request.reusedSocket || !socket.connecting) send();
      else socket.once(secure ? "secureConnect" : "connect", send);
    });
    this.response = new Promise((resolve, reject) => {
      request.on("response", resolve).on("error", reject);
      // Node.js reports no error for a response with status 101.
      request.on("upgrade", (response, socket, head) => {
        if (!request.hasHeader("upgrade")) {
          socket.destroy();
          return reject(new Error("HTTP 101: unexpected switch of protocols"));
        }

        socket.setNoDelay().unshift(head);
        // Its reader learns of an error from the stream's state.
        this.upgraded = socket.on("error", () => undefined);
        resolve(response);
      });
    });
  }

  /** Restarts the timeout, or without an argument stops it. */
  limit(ms?: number): void {
    clearTimeout(this.#timer);
    if (ms === undefined) return;
    const due = performance.now() + ms;
    const expire = () => {
      // Timers run before I/O, so after a blocked event loop the answer may be waiting unread.
      if (performance.now() - due > STALL_MS) return this.limit(Math.min(ms, CONNECT_TIMEOUT_MS));
      this.#expire();
    };
    this.#timer = setTimeout(expire, Math.min(Math.max(ms, 1), TIMER_MS_MAX));
  }

  /** Also times out once no byte has moved in either direction for this long. */
  limitSilence(ms: number): void {
    this.#request.setTimeout(ms).on("socket", (socket) => {
      const onIdle = () => {
        // As in `limit`, bytes may be waiting unread.
        const { bytesRead } = socket;
        this.#silenceTimer = setTimeout(() => {
          if (socket.bytesRead === bytesRead) this.#expire();
        }, STALL_MS);
      };
      socket.on("timeout", onIdle);
      this.#request.once("close", () => {
        socket.off("timeout", onIdle);
        clearTimeout(this.#silenceTimer);
      });
    });
  }

  #expire(): void {
    this.timedOut = true;
    this.#request.destroy(new Error("timed out"));
  }

  async body(): Promise<Buffer> {
    const chunks: Buffer[] = [];
    for await (const chunk of await this.response) chunks.push(chunk as Buffer);
    return Buffer.concat(chunks);
  }

  /** Yields the body as it arrives. `waitMs` limits each wait; a slow consumer uses none of it. */
  async *#chunks(waitMs: () => number): AsyncGenerator<Buffer, void> {
    const response = await this.response;
    try {
      this.limit(waitMs());
      for await (const chunk of response) {
        this.limit();
        yield chunk as Buffer;
        this.limit(waitMs());
      }
    } catch (error) {
      // The iterator skips the bytes that arrived before the cut and were not read yet.
      const rest = response.read() as Buffer | null;
      if (rest) yield rest;
      throw error;
    } finally {
      this.limit();
    }
  }

  /** Yields server-sent events, and `undefined` for each keepalive. */
  async *events(waitMs = () => STREAM_SILENCE_MS): AsyncGenerator<ServerEvent | undefined, void> {
    const decoder = new TextDecoder();
    let pending = "";
    for await (const chunk of this.#chunks(waitMs)) {
      pending += decoder.decode(chunk, { stream: true });
      // Searching a line of many MiB again with each chunk would take quadratic time.
      if (!chunk.includes("\n")) continue;

      const events = pending.split("\n\n");
      pending = events.pop() ?? "";
      for (const event of events) {
        const lines = event.split("\n");
        const field = (name: string) =>
          lines
            .find((line) => line.startsWith(`${name}:`))
            ?.slice(name.length + 1)
            .trim();
        const [name = "", id = "", data] = ["event", "id", "data"].map(field);
        if (name === "problem") throw fromAnswer(200, data ?? "");
        yield data === undefined ? undefined : { name, id, data: JSON.parse(data) };
      }
    }
  }

  /** Closes the connection, unless the response is complete. */
  abandon(): void {
    this.limit();
    const close = (response: http.IncomingMessage) => response.readableEnded || response.destroy();
    this.response.then(close, () => undefined);
  }
}

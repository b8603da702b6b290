/** Moves the bytes of one stream, or of one POST, between a node and the core. */

import type { Duplex } from "node:stream";
import { finished } from "node:stream/promises";

import { QuorateError } from "../errors.js";
import { describe, foreignAnswer, problemOf } from "../problems.js";
import type { Request, Transport } from "../transport.js";
import type { Fault } from "./module.js";

const STREAM = { path: "/v1/stream", query: { worker: true } };
const UPGRADE = { connection: "upgrade", upgrade: "quorate/1" };

export class Channel {
  readonly #closed = new AbortController();
  #socket?: Duplex;

  constructor(private readonly onData: (bytes: Uint8Array) => void) {}

  /** Opens a stream, or with a `body` sends a POST. Resolves when the channel has ended. */
  async run(http: Transport, node: number, body?: Uint8Array): Promise<Fault | undefined> {
    const { signal } = this.#closed;
    const request: Request = body
      ? { ...STREAM, method: "POST", data: body, contentType: "application/octet-stream", signal }
      : { ...STREAM, method: "GET", headers: UPGRADE, signal };

    try {
      const trip = await http.connect(node, request);
      const response = await trip.response;
      if (!body && !trip.upgraded) {
        trip.abandon();
        throw foreignAnswer(response.statusCode ?? 0, "a response instead of a worker's stream");
      }

      this.#socket = trip.upgraded;
      if (signal.aborted) this.close();

      const source = this.#socket ?? response;
      await finished(source.on("data", this.onData), { writable: false });
      return undefined;
    } catch (error) {
      return body ? explainRefusal(faultOf(error), error) : faultOf(error);
    } finally {
      this.#socket?.destroy();
    }
  }

  /** The core writes to a stream only once the node has spoken on it. */
  write(bytes: Uint8Array, onWritten: () => void): void {
    this.#socket?.write(bytes, (error) => error || onWritten());
  }

  close(): void {
    if (this.#socket) this.#socket.destroy();
    else this.#closed.abort();
  }
}

export function faultOf(error: unknown): Fault {
  if (!(error instanceof QuorateError)) return { lost: describe(error) };

  const { message } = error;
  if (error.awaitsCredentials || error.isBrokenHandshake) return { lost: message };

  const problem = problemOf(error);
  // The message of a refused token also names its file.
  if (problem && error.kind === "unauthorized") {
    return { refused: { ...problem, detail: message, next: "" } };
  }
  if (problem) return { refused: problem };

  if (error.status === 413) return { too_large: message };
  return error.transient ? { lost: message } : { unusable: message };
}

/** A node of an earlier release knows no worker's stream, and calls the request invalid. */
function explainRefusal(fault: Fault, error: unknown): Fault {
  if (!("refused" in fault) || (error as QuorateError).kind !== "invalid") return fault;

  const advice = "the node does not serve this worker's protocol, so upgrade the nodes first";
  const detail = `${advice}: ${problemOf(error as QuorateError)?.detail}`;
  return { refused: { ...fault.refused, detail } };
}

/** Runs the core and its sockets on a thread of their own, which no handler can block. */

import { MessageChannel, receiveMessageOnPort, Worker } from "node:worker_threads";
import { gunzipSync } from "node:zlib";

import { type Config, toPortable } from "../config.js";
import { QuorateError } from "../errors.js";
import { uniqueId } from "../unique.js";
import { emitWarning } from "../warnings.js";
import { MODULE, THREAD_SCRIPT } from "./embedded.js";
import type { Batch, Link, Receiver } from "./link.js";
import type { Settings } from "./messages.js";
import { compile } from "./module.js";
import type { FromThread, ThreadData } from "./thread.js";

// The thread connects as the program does, but needs none of its loaders or preloaded modules.
const NETWORK_OPTION = /^--(dns-result-order=|tls-(min|max)-|no-network-family-autoselection)/;
// A longer message takes more time to copy than to move.
const COPIED_BYTES_MAX = 16 << 10;

// The workers of a process share the compiled code.
let compiled: object | undefined;

export class ThreadLink implements Link {
  readonly #thread: Worker;
  readonly #channel = new MessageChannel();

  constructor(config: Config, settings: Settings, receiver: Receiver) {
    const { port1: port, port2: threadPort } = this.#channel;
    const workerData: ThreadData = {
      port: threadPort,
      module: (compiled ??= compile(gunzipSync(Buffer.from(MODULE, "base64")))),
      config: toPortable(config),
      settings,
      unique: uniqueId(),
    };
    const execArgv = process.execArgv.filter((option) => NETWORK_OPTION.test(option));
    const transferList = [threadPort];
    this.#thread = new Worker(THREAD_SCRIPT, { eval: true, workerData, transferList, execArgv });

    const onBroken = (cause: string) =>
      receiver.onBroken(new QuorateError(`the worker's core has crashed: ${cause}`, "internal"));
    this.#thread.on("error", (error) => onBroken(String(error)));

    port.on("message", (first: FromThread) => {
      const batches: Batch[] = [];
      for (let message = first; message; message = receiveMessageOnPort(port)?.message) {
        if ("messages" in message) batches.push(message);
        else if ("warning" in message) emitWarning(message.warning);
        else return onBroken(message.crash);
      }
      receiver.onNews(batches);
    });
  }

  send(commands: Batch): void {
    const { buffer, length } = commands.data;
    const moved = length > COPIED_BYTES_MAX ? [buffer as ArrayBuffer] : [];
    this.#channel.port1.postMessage(commands, moved);
  }

  /** Ends the thread, and with it the connections. */
  async close(): Promise<void> {
    this.#channel.port1.close();
    await this.#thread.terminate();
  }
}

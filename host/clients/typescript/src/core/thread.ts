/** The entry point of the core's thread, which executes the core's effects on the network. */

import { type MessagePort, workerData } from "node:worker_threads";

import { getBlob, putBlob } from "../blobs.js";
import { fromPortable, type PortableConfig } from "../config.js";
import { hasKind } from "../problems.js";
import { sleep } from "../time.js";
import { Transport } from "../transport.js";
import { Channel, faultOf } from "./channel.js";
import type { Batch } from "./link.js";
import type { Settings } from "./messages.js";
import { CoreModule, type Effects } from "./module.js";

// Answers that a blob is unavailable before the core hears of it. The first node may be cut off.
const OUTAGE_TRIES = 2;
const BUSY_PAUSE_MS = 200;
// A longer message takes more time to copy than to move.
const COPIED_BYTES_MAX = 16 << 10;

export interface ThreadData {
  port: MessagePort;
  module: object;
  config: PortableConfig;
  settings: Settings;
  unique: string;
}

export type FromThread = Batch | { warning: string } | { crash: string };

class Driver implements Effects {
  readonly #http: Transport;
  readonly #core: CoreModule;
  readonly #channels = new Map<number, Channel>();
  readonly #transfers = new Map<number, AbortController>();
  #isPollScheduled = false;
  #timer?: NodeJS.Timeout;
  // The time at which the timer fires, by `performance.now`.
  #timerAt = Infinity;

  constructor(
    private readonly port: MessagePort,
    { module, config, settings, unique }: ThreadData,
  ) {
    this.#http = new Transport(fromPortable(config));
    // The blobs of many workers should not all pass through the first node.
    this.#http.nodes.preferRandom();

    const timeout_ms = Math.ceil(Math.min(config.timeoutMs, Number.MAX_SAFE_INTEGER));
    this.#core = new CoreModule(module, { settings, urls: config.urls, timeout_ms, unique }, this);
  }

  start(): void {
    this.port.on("message", (commands: Batch) => this.#input.onBatch(commands));
    this.#schedulePoll();
  }

  /** The core, for an input that it has to be polled after. */
  get #input(): CoreModule {
    this.#schedulePoll();
    return this.#core;
  }

  /** An immediate follows the reading of the sockets, so what has arrived precedes any timeout. */
  #schedulePoll(): void {
    if (this.#isPollScheduled) return;
    this.#isPollScheduled = true;
    setImmediate(() => this.#poll());
  }

  #poll(): void {
    this.#isPollScheduled = false;
    const delayMs = this.#core.poll();
    if (delayMs <= 0) return this.#schedulePoll();

    // A timer that fires too early costs less than a new one after each input.
    const at = performance.now() + delayMs;
    if (at >= this.#timerAt - 1) return;

    clearTimeout(this.#timer);
    this.#timerAt = at;
    this.#timer = setTimeout(() => {
      this.#timerAt = Infinity;
      this.#schedulePoll();
    }, Math.ceil(delayMs));
  }

  open(id: number, node: number, body?: Uint8Array): void {
    const channel = new Channel((bytes) => this.#input.onData(id, bytes));
    this.#channels.set(id, channel);

    void channel.run(this.#http, node, body).then((fault) => {
      this.#channels.delete(id);
      this.#input.onClosed(id, fault);
    });
  }

  write(id: number, bytes: Uint8Array): void {
    this.#channels.get(id)?.write(bytes, () => this.#input.onWritten(id));
  }

  close(id: number): void {
    this.#channels.get(id)?.close();
  }

  fetch(id: number, sha256: string): void {
    void this.#transfer(id, async (signal) => {
      const blob = await getBlob(this.#http, sha256, { signal, outagesMax: OUTAGE_TRIES });
      this.#input.onFetched(id, blob);
    });
  }

  store(id: number, blob: Uint8Array, busyMsMax: number): void {
    const deadline = performance.now() + busyMsMax;
    void this.#transfer(id, async (signal) => {
      // During an outage, a request with a large value fails as soon as one with a small value.
      const request = { signal, throwsBusy: true, pausesMsMax: this.#http.timeoutMs };
      for (;;) {
        try {
          return this.#input.onStored(id, await putBlob(this.#http, blob, request));
        } catch (error) {
          if (!hasKind(error, "busy") || performance.now() >= deadline) throw error;
        }
        await sleep(BUSY_PAUSE_MS, signal);
      }
    });
  }

  cancel(id: number): void {
    this.#transfers.get(id)?.abort();
  }

  async #transfer(id: number, action: (signal: AbortSignal) => Promise<void>): Promise<void> {
    const controller = new AbortController();
    this.#transfers.set(id, controller);

    try {
      await action(controller.signal);
    } catch (error) {
      this.#input.onTransferFailed(id, faultOf(error));
    } finally {
      this.#transfers.delete(id);
    }
  }

  onNews(news: Batch): void {
    const { buffer, length } = news.data;
    this.port.postMessage(news, length > COPIED_BYTES_MAX ? [buffer as ArrayBuffer] : []);
  }

  onCrash(crash: string): never {
    this.port.postMessage({ crash });
    // This ends only the thread.
    process.exit(1);
  }
}

const { port } = workerData as ThreadData;

// The program's listeners are on the other thread.
process.removeAllListeners("warning");
process.on("warning", ({ message }) => port.postMessage({ warning: message }));

new Driver(port, workerData as ThreadData).start();

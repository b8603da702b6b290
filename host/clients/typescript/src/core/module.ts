/** Calls the core's WebAssembly module. The crate in `core/` specifies its interface. */

import type { Batch } from "./link.js";

/** The types of Node.js 18 lack this global. */
declare const WebAssembly: {
  Module: new (bytes: Uint8Array) => object;
  Instance: new (module: object, imports: object) => { exports: Exports };
};

interface Exports {
  memory: { buffer: ArrayBuffer };
  reserve(length: number): number;
  start(now: number): void;
  on_batch(now: number, messagesLength: number): void;
  on_data(now: number, channel: number): void;
  on_written(channel: number): void;
  on_closed(now: number, channel: number): void;
  on_fetched(now: number, transfer: number): void;
  on_stored(now: number, transfer: number): void;
  on_transfer_failed(now: number, transfer: number): void;
  poll(now: number): number;
}

/** The reason why a channel or a transfer has failed. */
export type Fault =
  { refused: object } | { lost: string } | { too_large: string } | { unusable: string };

/** The core's instructions. None may call the module before it has returned. */
export interface Effects {
  /** Upgrades a connection to a stream, or with a `body` sends a POST. */
  open(channel: number, node: number, body?: Uint8Array): void;
  write(channel: number, bytes: Uint8Array): void;
  close(channel: number): void;
  fetch(transfer: number, sha256: string): void;
  store(transfer: number, blob: Uint8Array, busyMsMax: number): void;
  cancel(transfer: number): void;
  onNews(news: Batch): void;
  /** The module has panicked, so its state must not reach the network. */
  onCrash(message: string): never;
}

export function compile(bytes: Uint8Array): object {
  return new WebAssembly.Module(bytes);
}

/** Microseconds since the Unix epoch, which never go back. */
function now(): number {
  return (performance.timeOrigin + performance.now()) * 1_000;
}

export class CoreModule {
  readonly #exports: Exports;

  constructor(
    module: object,
    setup: object,
    private readonly effects: Effects,
  ) {
    this.#exports = new WebAssembly.Instance(module, { driver: this.#imports() }).exports;
    this.#call([encode(setup)], (core) => core.start(now()));
  }

  onBatch({ messages, data }: Batch): void {
    const text = Buffer.from(messages);
    this.#call([text, data], (core) => core.on_batch(now(), text.length));
  }

  onData(channel: number, bytes: Uint8Array): void {
    this.#call([bytes], (core) => core.on_data(now(), channel));
  }

  onWritten(channel: number): void {
    this.#call([], (core) => core.on_written(channel));
  }

  onClosed(channel: number, fault?: Fault): void {
    this.#call(fault ? [encode(fault)] : [], (core) => core.on_closed(now(), channel));
  }

  onFetched(transfer: number, blob: Uint8Array): void {
    this.#call([blob], (core) => core.on_fetched(now(), transfer));
  }

  onStored(transfer: number, sha256: string): void {
    this.#call([Buffer.from(sha256)], (core) => core.on_stored(now(), transfer));
  }

  onTransferFailed(transfer: number, fault: Fault): void {
    this.#call([encode(fault)], (core) => core.on_transfer_failed(now(), transfer));
  }

  /** Executes the effects that are due. Returns the milliseconds until the next poll. */
  poll(): number {
    return (this.#call([], (core) => core.poll(now())) - now()) / 1_000;
  }

  /** Calls an export whose input is these parts. */
  #call<T>(parts: Uint8Array[], action: (core: Exports) => T): T {
    try {
      const length = parts.reduce((sum, part) => sum + part.length, 0);
      let address = length > 0 ? this.#exports.reserve(length) : 0;
      for (const part of parts) {
        this.#view(address, part.length).set(part);
        address += part.length;
      }
      return action(this.#exports);
    } catch (error) {
      return this.effects.onCrash(error instanceof Error ? error.message : String(error));
    }
  }

  /** The view ends when the memory grows. An address above 2 GiB arrives as a negative number. */
  #view(address: number, length: number): Buffer {
    return Buffer.from(this.#exports.memory.buffer, address >>> 0, length);
  }

  #imports(): object {
    const { effects } = this;
    const text = (address: number, length: number) => this.#view(address, length).toString();
    const copy = (address: number, length: number) => Buffer.from(this.#view(address, length));

    return {
      connect: (channel: number, node: number) => effects.open(channel, node),
      post: (channel: number, node: number, address: number, length: number) =>
        effects.open(channel, node, copy(address, length)),
      send: (channel: number, address: number, length: number) =>
        effects.write(channel, copy(address, length)),
      disconnect: (channel: number) => effects.close(channel),

      fetch: (transfer: number, address: number, length: number) =>
        effects.fetch(transfer, text(address, length)),
      store: (transfer: number, address: number, length: number, busyMsMax: number) =>
        effects.store(transfer, copy(address, length), busyMsMax),
      cancel: (transfer: number) => effects.cancel(transfer),

      news: (address: number, length: number, dataAddress: number, dataLength: number) => {
        // A small `Buffer` would take its whole pool to the other thread.
        const data = new Uint8Array(this.#view(dataAddress, dataLength));
        effects.onNews({ messages: text(address, length), data });
      },
      crash: (address: number, length: number) => {
        throw new Error(text(address, length));
      },
    };
  }
}

function encode(value: object): Buffer {
  return Buffer.from(JSON.stringify(value));
}

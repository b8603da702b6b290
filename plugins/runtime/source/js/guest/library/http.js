// As much of `node:http` and `node:https` as the library's round-trip.ts uses, without the cost of streams.

import { Exchange } from "../../target/runtime/starlingmonkey/exchange.js";
import { Buffer } from "../../node/buffer.js";

// The host holds the connections, so a request may be sent at once, and is never seen to be idle.
const SOCKET = { connecting: false, on() {}, off() {} };

// Parsing is slow, and a client has only a few origins.
const origins = new Map();

function parse(url) {
  const [, origin, pathname] = /^(\w+:\/\/[^/]*)(.*)$/.exec(url);
  if (!origins.has(origin)) origins.set(origin, new URL(origin));
  const { protocol, host } = origins.get(origin);
  return { protocol, host, pathname, search: "" };
}

export class Agent {
  destroy() {}
}

class IncomingMessage {
  readableEnded = false;
  #exchange;
  #request;

  constructor(request, exchange, { status, headers }) {
    this.statusCode = status;
    this.headers = Object.fromEntries(headers);
    this.#exchange = exchange;
    this.#request = request;
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  async next() {
    try {
      const bytes = await this.#exchange.read();
      if (bytes) return { value: Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length), done: false };
    } catch (error) {
      this.destroy();
      throw error;
    }
    this.readableEnded = true;
    return this.return();
  }

  return() {
    this.destroy();
    return { done: true };
  }

  // Nothing is read ahead.
  read() {
    return null;
  }

  destroy() {
    this.#request.destroy(this.readableEnded ? undefined : new Error("aborted"));
  }
}

class ClientRequest {
  #url;
  #options;
  #exchange;
  #listeners = {};
  #abort = () => this.destroy(this.#options.signal.reason);

  constructor(url, options) {
    this.#url = url;
    this.#options = options;
  }

  on(name, listener) {
    if (name === "socket") listener(SOCKET);
    else this.#listeners[name] = listener;
    return this;
  }

  once(name, listener) {
    return this.on(name, listener);
  }

  setTimeout() {
    return this;
  }

  end(data) {
    this.#send(data).then(
      (response) => this.#listeners.response(response),
      (error) => {
        this.destroy(error);
        this.#listeners.error(error);
      },
    );
  }

  destroy(error) {
    this.#options.signal?.removeEventListener("abort", this.#abort);
    this.#exchange?.close(error);
  }

  async #send(data) {
    const { method, headers, signal } = this.#options;
    const exchange = (this.#exchange = new Exchange(method, parse(this.#url), Object.entries(headers)));
    signal?.addEventListener("abort", this.#abort);

    if (data) await exchange.write(data);
    exchange.finish();
    return new IncomingMessage(this, exchange, await exchange.head());
  }
}

export const request = (url, options) => new ClientRequest(url, options);

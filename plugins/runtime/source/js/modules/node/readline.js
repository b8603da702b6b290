// Reads lines from a stream. The sandbox has no terminal, so it lacks the rest.

import { EventEmitter, on } from "node:events";
import { StringDecoder } from "node:string_decoder";

import { refuseOptions } from "../../guest/errors.js";

export class Interface extends EventEmitter {
  closed = false;
  #decoder = new StringDecoder();
  #unfinished = "";
  #endedWithReturn = false;

  constructor(options) {
    super();
    const isStream = typeof options.on === "function";
    if (!isStream) refuseOptions("readline", options, ["output", "completer"]);

    this.input = isStream ? options : options.input;
    this.input.on("data", this.#onData).on("end", this.#onEnd).on("error", this.#onError).resume();
    options.signal?.addEventListener("abort", () => this.close(), { once: true });
  }

  #onData = (chunk) => {
    let text = this.#decoder.write(chunk);
    if (this.#endedWithReturn && text.startsWith("\n")) text = text.slice(1);
    this.#endedWithReturn = text.endsWith("\r");

    const lines = text.split(/\r\n|\n|\r/);
    lines[0] = this.#unfinished + lines[0];
    this.#unfinished = lines.pop();
    for (const line of lines) this.emit("line", line);
  };

  #onEnd = () => {
    if (this.#unfinished) this.emit("line", this.#unfinished);
    this.close();
  };

  #onError = (error) => this.emit("error", error);

  pause() {
    this.input.pause();
    return this;
  }

  resume() {
    this.input.resume();
    return this;
  }

  close() {
    if (this.closed) return;

    this.closed = true;
    this.input.off("data", this.#onData).off("end", this.#onEnd).off("error", this.#onError).pause();
    this.emit("close");
  }

  [Symbol.asyncIterator]() {
    const events = on(this, "line", { close: ["close"] });
    const lines = async function* () {
      for await (const [line] of events) yield line;
    };
    return lines();
  }
}

export const createInterface = (options) => new Interface(options);

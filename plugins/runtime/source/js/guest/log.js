// Writes to the deployment's log, with each line's level and job.

import { log } from "quorate:worker/core@0.1.0";

import { Buffer } from "../node/buffer.js";
import { EventEmitter } from "../node/events.js";
import { nextTick } from "./ticks.js";

// A longer line is written without waiting for its end.
const UNFINISHED_LENGTH_MAX = 16 << 10;

let currentJobId = () => undefined;

export function labelLines(source) {
  currentJobId = source;
}

export function writeLog(level, text) {
  log(level, currentJobId(), text.toWellFormed());
}

// The node logs whole lines.
class LineWriter extends EventEmitter {
  writable = true;
  #level;
  #unfinished = "";
  #job;

  constructor(level, fd) {
    super();
    this.#level = level;
    this.fd = fd;
  }

  write(data, ...rest) {
    const job = currentJobId();
    if (job !== this.#job) this.flush();
    this.#job = job;

    const lines = (this.#unfinished + (typeof data === "string" ? data : Buffer.from(data))).split("\n");
    this.#unfinished = lines.pop();
    for (const line of lines) log(this.#level, job, line.toWellFormed());
    if (this.#unfinished.length > UNFINISHED_LENGTH_MAX) this.flush();

    if (typeof rest.at(-1) === "function") nextTick(rest.at(-1));
    return true;
  }

  flush() {
    if (this.#unfinished) log(this.#level, this.#job, this.#unfinished.toWellFormed());
    this.#unfinished = "";
  }
}

export const stdout = new LineWriter("info", 1);
export const stderr = new LineWriter("warn", 2);

export function flushLines() {
  stdout.flush();
  stderr.flush();
}

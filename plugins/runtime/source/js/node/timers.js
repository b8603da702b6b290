import { invalidType } from "../guest/errors.js";
import { runWithTicks } from "../guest/ticks.js";
import { guard } from "../guest/uncaught.js";
import { after, cancel, soon } from "../target/runtime/starlingmonkey/event-loop.js";

const DELAY_MS_MAX = 2 ** 31 - 1;
const PROMISIFIED = Symbol.for("nodejs.util.promisify.custom");

// The running timers whose numbers the code has asked for.
const numbered = new Map();
let lastNumber = 0;

// No timer keeps an instance busy, so `unref` changes nothing else.
class Timeout {
  #schedule;
  #run;
  #repeats;
  #task;
  #number;
  #hasRef = true;

  constructor(schedule, callback, args, repeats = false) {
    this.#schedule = schedule;
    this.#run = guard(() => callback.apply(this, args));
    this.#repeats = repeats;
    this.#task = schedule(this.#fire);
  }

  #fire = () => {
    if (this.#repeats) this.refresh();
    else numbered.delete(this.#number);

    runWithTicks(this.#run);
  };

  ref() {
    this.#hasRef = true;
    return this;
  }

  unref() {
    this.#hasRef = false;
    return this;
  }

  hasRef() {
    return this.#hasRef;
  }

  refresh() {
    if (!this.#task) return this;

    cancel(this.#task);
    this.#task = this.#schedule(this.#fire);
    return this;
  }

  close() {
    if (this.#task) cancel(this.#task);
    this.#task = undefined;
    numbered.delete(this.#number);
    return this;
  }

  [Symbol.dispose]() {
    this.close();
  }

  [Symbol.toPrimitive]() {
    this.#number ??= ++lastNumber;
    if (this.#task) numbered.set(this.#number, this);
    return this.#number;
  }
}

function start(schedule, callback, args, repeats) {
  if (typeof callback !== "function") throw invalidType("callback", "of type function");
  return new Timeout(schedule, callback, args, repeats);
}

const delayed = (ms) => (run) => after(ms >= 1 && ms <= DELAY_MS_MAX ? Math.trunc(ms) : 1, run);

export const setTimeout = (callback, ms, ...args) => start(delayed(ms), callback, args);
export const setInterval = (callback, ms, ...args) => start(delayed(ms), callback, args, true);
export const setImmediate = (callback, ...args) => start(soon, callback, args);

export function clearTimeout(timer) {
  if (timer instanceof Timeout) timer.close();
  else if (typeof timer !== "object") numbered.get(Number(timer))?.close();
}

export { clearTimeout as clearImmediate, clearTimeout as clearInterval };

setTimeout[PROMISIFIED] = (ms, value) => new Promise((resolve) => setTimeout(resolve, ms, value));
setImmediate[PROMISIFIED] = (value) => new Promise((resolve) => setImmediate(resolve, value));

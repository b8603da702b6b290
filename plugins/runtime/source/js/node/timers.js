import { guard } from "../guest/uncaught.js";
import { after, cancel, soon } from "../target/runtime/starlingmonkey/event-loop.js";

const DELAY_MS_MAX = 2 ** 31 - 1;

// No timer keeps an instance busy, so `unref` has nothing to do.
class Timer {
  #start;
  #task;

  constructor(start) {
    this.#start = start;
    this.#task = start();
  }

  ref() { return this; }
  unref() { return this; }
  hasRef() { return true; }

  refresh() {
    cancel(this.#task);
    this.#task = this.#start();
    return this;
  }

  close() {
    cancel(this.#task);
    return this;
  }
}

const toDelay = (ms) => (ms >= 1 && ms <= DELAY_MS_MAX ? Number(ms) : 1);

export function setTimeout(callback, ms, ...args) {
  const run = guard(callback, args);
  return new Timer(() => after(toDelay(ms), run));
}

export function setInterval(callback, ms, ...args) {
  const run = guard(callback, args);
  const repeat = () => {
    timer.refresh();
    run();
  };
  const timer = new Timer(() => after(toDelay(ms), repeat));
  return timer;
}

export function setImmediate(callback, ...args) {
  const run = guard(callback, args);
  return new Timer(() => soon(run));
}

export function clearTimeout(timer) {
  if (timer instanceof Timer) timer.close();
}

export { clearTimeout as clearImmediate, clearTimeout as clearInterval };

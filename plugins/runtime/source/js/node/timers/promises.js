import { abortError } from "../../guest/errors.js";
import * as timers from "../timers.js";

function wait(start, value, { signal } = {}) {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) throw abortError(signal);

    const abort = () => {
      timers.clearTimeout(timer);
      reject(abortError(signal));
    };
    const timer = start(() => {
      signal?.removeEventListener("abort", abort);
      resolve(value);
    });
    signal?.addEventListener("abort", abort, { once: true });
  });
}

export const setTimeout = (ms, value, options) => wait((done) => timers.setTimeout(done, ms), value, options);
export const setImmediate = (value, options) => wait(timers.setImmediate, value, options);

export async function* setInterval(ms, value, options) {
  for (;;) yield await setTimeout(ms, value, options);
}

export const scheduler = { wait: (ms, options) => setTimeout(ms, undefined, options), yield: () => setImmediate() };

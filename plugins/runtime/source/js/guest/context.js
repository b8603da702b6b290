// The values of all `AsyncLocalStorage`s. Promises and timers carry them to their callbacks.

/** `current` is `undefined`, or a `Map` from each storage to its value that is never changed. */
export const context = { current: undefined };

export function runIn(values, body, ...args) {
  const outer = context.current;
  context.current = values;
  try {
    return body(...args);
  } finally {
    context.current = outer;
  }
}

/** Returns a function that runs `callback` with the values of this moment. */
export function bind(callback) {
  const values = context.current;
  if (typeof callback !== "function") return callback;
  return (...args) => runIn(values, callback, ...args);
}

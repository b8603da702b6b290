// What becomes of an error that nothing has caught. As in Node.js, `process` emits it, and the library
// then fails the attempt that caused it. Unlike in Node.js, an error without an owner is only logged.

import { bind } from "./context.js";

export function reportUncaught(error) {
  try {
    process.emit("uncaughtExceptionMonitor", error);
    if (!process.emit("uncaughtException", error)) console.error("Uncaught outside a running handler:", error);
  } catch (inListener) {
    console.error("Uncaught in a listener for uncaught errors:", inListener);
  }
}

/** Prepares a callback for the event loop, where an exception would end the instance. */
export function guard(callback, args = []) {
  if (typeof callback !== "function") throw new TypeError("the callback must be a function");

  return bind(() => {
    try {
      callback(...args);
    } catch (error) {
      reportUncaught(error);
    }
  });
}

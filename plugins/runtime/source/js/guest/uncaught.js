// What becomes of an error that nothing has caught. As in Node.js, `process` emits it, and the library
// then fails the attempt that caused it. Unlike in Node.js, an error without an owner is only logged.

import { bind } from "./context.js";
import { invalidType } from "./errors.js";

export function reportUncaught(error, origin = "uncaughtException") {
  try {
    process.emit("uncaughtExceptionMonitor", error, origin);
    if (!process.emit("uncaughtException", error, origin)) console.error("Uncaught outside a running handler:", error);
  } catch (inListener) {
    console.error("Uncaught in a listener for uncaught errors:", inListener);
  }
}

/** Prepares a callback for the event loop, where an exception would end the instance. */
export function guard(callback, args = []) {
  if (typeof callback !== "function") throw invalidType("callback", "of type function");

  return bind(() => {
    try {
      callback(...args);
    } catch (error) {
      reportUncaught(error);
    }
  });
}

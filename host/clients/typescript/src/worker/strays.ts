/** Attributes uncaught exceptions and unhandled rejections to the handler that caused them. */

import { localContext } from "../async-context.js";

/** Returns false to leave the error to Node.js. */
type Owner = (error: unknown) => boolean;

const owners = localContext<Owner>();

/** Runs `body`, and passes to `owner` what any callback or promise that it starts leaves uncaught. */
export function owningStrays<T>(owner: Owner, body: () => T): T {
  return owners.run(owner, body);
}

let workers = 0;

/** Contains the errors that have an owner, until the returned function is called. */
export function containStrays(): () => void {
  if (workers++ === 0) process.on("uncaughtExceptionMonitor", onUncaught);
  return () => {
    if (--workers === 0) process.off("uncaughtExceptionMonitor", onUncaught);
  };
}

// A monitor changes nothing by itself, so an error without an owner takes its usual course. Node.js
// raises an unhandled rejection as an uncaught exception, unless the application listens for it.
function onUncaught(error: unknown): void {
  if (!owners.getStore()?.(error)) return;
  // Node.js emits this event next, and ends the process only if the event has no listener.
  process.once("uncaughtException", () => undefined);
}

/** Attributes code, and the errors that it leaves uncaught, to the job and the step that began it. */

import { localContext } from "../async-context.js";
import type { Try } from "../workflow/tries.js";

export interface Owner {
  readonly facts: { readonly id: string; readonly job: number };
  /** Takes an uncaught exception or unhandled rejection. Returns false to leave it to Node.js. */
  onStray(error: unknown, step: Try | undefined): boolean;
}

// Each further context would add to the cost of every promise.
const scopes = localContext<{ owner: Owner; step?: Try }>();

/** Runs `body`, and attributes every callback and promise that it starts. */
export function runAs<T>(owner: Owner, step: Try | undefined, body: () => T): T {
  return scopes.run({ owner, step }, body);
}

/** The try of this owner's step that the caller is in. */
export function currentStep(owner: Owner): Try | undefined {
  const scope = scopes.getStore();
  return scope?.owner === owner ? scope.step : undefined;
}

/** The id of the job that has started the calling code. A sandbox labels log lines with it. */
export function currentJobId(): string | undefined {
  return scopes.getStore()?.owner.facts.id;
}

/** The core's numbers for the calling code, as `JOB` or `JOB/TRY`. A sandbox labels requests with them. */
export function currentOrigin(): string | undefined {
  const scope = scopes.getStore();
  if (!scope) return undefined;

  const { job } = scope.owner.facts;
  return scope.step ? `${job}/${scope.step.id}` : `${job}`;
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
  const scope = scopes.getStore();
  if (!scope?.owner.onStray(error, scope.step)) return;
  // Node.js emits this event next, and ends the process only if the event has no listener.
  process.once("uncaughtException", () => undefined);
}

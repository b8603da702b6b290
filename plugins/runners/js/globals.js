// The globals that are the same for every run.

// Not core-js's entry points, which would also replace the engine's own `Map` and `Set`.
import "core-js/modules/web.structured-clone.js";
import "core-js/modules/web.url.js";
import "core-js/modules/web.url.can-parse.js";
import "core-js/modules/web.url-search-params.js";
import "core-js/modules/web.url-search-params.size.js";
import "./atomics.js";
import "./shared/text.js";

import { fromAsync } from "./coroutines.js";
import { formatStack, ToolError } from "./errors.js";
import { replaceLocaleMethods } from "./locales.js";
import { Promise, queueMicrotask } from "./promise.js";
import { timeGlobals } from "./time.js";

// These are internal, or depend on the garbage collector or on the engine's job queue.
const REMOVED = ["__cqjs", "wit", "Atomics", "WeakRef", "FinalizationRegistry", "AsyncDisposableStack"];

export function defineGlobals(values) {
  for (const [name, value] of Object.entries(values))
    Object.defineProperty(globalThis, name, { value, writable: true, configurable: true });
}

for (const name of REMOVED) delete globalThis[name];
defineGlobals({ ...timeGlobals, Promise, queueMicrotask, ToolError });
Array.fromAsync = fromAsync;
replaceLocaleMethods();

// The default of ten frames may all be the runner's.
Error.stackTraceLimit = 64;
Error.prepareStackTrace = formatStack;

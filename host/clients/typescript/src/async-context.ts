/** Values that follow asynchronous calls. Only this module uses `node:async_hooks`. */

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";

export interface AsyncContext<T> {
  /** Runs `body`, and gives `value` to it and to every callback and promise that it starts. */
  run<R>(value: T, body: () => R): R;
  getStore(): T | undefined;
}

export function localContext<T>(): AsyncContext<T> {
  return new AsyncLocalStorage<T>();
}

/**
 * A context that one copy of this library shares with the other copies in the process. They may be
 * of different releases, so the names and the values behind them are stable.
 */
export function sharedContext<T>(name: string): AsyncContext<T> {
  const contexts = globalThis as unknown as Record<symbol, AsyncContext<T> | undefined>;
  return (contexts[Symbol.for(`quorate.context.${name}`)] ??= localContext<T>());
}

/** Returns a function that runs `body` with the values that all contexts have now. */
export function bindContexts<A extends unknown[], R>(body: (...args: A) => R): (...args: A) => R {
  // `AsyncResource.bind` also defines properties on each function, which costs several times more.
  const resource = new AsyncResource("quorate");
  return (...args) => resource.runInAsyncScope(body, undefined, ...args);
}

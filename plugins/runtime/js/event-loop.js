// Microtasks and timers. QuickJS never runs its own job queue during a synchronous export. So the
// bundler turns `async` functions into generators, and core-js supplies a Promise that uses this queue.

import clock from "wasi:clocks/monotonic-clock@0.2.0";

const microtasks = [];
const timers = new Map();
let lastTimer = 0;
// Timers up to this ID were left by earlier calls.
let lastOldTimer = 0;
// The engine does run its queue at build time, where a top-level `await` may need our microtasks.
let buildTime = Promise.resolve();
delete globalThis.Promise;

const now = () => clock.now() / 1e6;

function addTimer(callback, delay, args, repeats) {
  const ms = Math.max(Number(delay) || 0, 0);
  timers.set(++lastTimer, { id: lastTimer, due: now() + ms, ms, callback, args, repeats });
  return lastTimer;
}

const globals = {
  queueMicrotask(task) {
    microtasks.push(task);
    buildTime?.then(runMicrotasks);
  },
  setTimeout: (callback, delay, ...args) => addTimer(callback, delay, args, false),
  setInterval: (callback, delay, ...args) => addTimer(callback, delay, args, true),
  clearTimeout: (id) => void timers.delete(id),
  clearInterval: (id) => void timers.delete(id),
  performance: { now },
};
for (const [name, value] of Object.entries(globals))
  Object.defineProperty(globalThis, name, { value, writable: true, configurable: true });

function runMicrotasks() {
  while (microtasks.length > 0) for (const task of microtasks.splice(0)) task();
}

function runTimer(timer) {
  if (!timers.has(timer.id)) return;
  const waitMs = timer.due - now();
  if (waitMs > 0) {
    const alarm = clock.subscribeDuration(Math.ceil(waitMs * 1e6));
    alarm.block();
    alarm[Symbol.dispose]();
  }
  if (timer.repeats) timer.due = Math.max(timer.due, now()) + timer.ms;
  else timers.delete(timer.id);
  try {
    timer.callback(...timer.args);
  } catch (error) {
    if (timer.id > lastOldTimer) throw error;
    console.error("Uncaught in a timer of earlier work:", error);
  }
  runMicrotasks();
}

const byDueTime = () => [...timers.values()].sort((a, b) => a.due - b.due);

// Calls `body`, and runs the loop until its result settles. Later timers wait for the next call.
export function runToCompletion(body) {
  buildTime = undefined;
  lastOldTimer = lastTimer;
  let outcome;
  const result = body();
  if (typeof result?.then !== "function") outcome = { value: result };
  else result.then((value) => (outcome = { value }), (error) => (outcome = { error }));
  runMicrotasks();
  while (!outcome) {
    if (timers.size === 0) throw new Error("the agent awaits a promise that nothing can settle");
    runTimer(byDueTime()[0]);
  }
  for (const timer of byDueTime()) {
    if (timer.due > now()) break;
    runTimer(timer);
  }
  if ("error" in outcome) throw outcome.error;
  return outcome.value;
}

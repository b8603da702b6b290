// `process.nextTick`. As in Node.js, a tick runs as soon as a timer's callback has returned, but a tick
// that a microtask has queued waits for all other microtasks.

import { first } from "../target/runtime/starlingmonkey/event-loop.js";
import { guard } from "./uncaught.js";

const ticks = [];
// Whether something will run the ticks. A task of their own costs as much as dozens of ticks.
let willRun = false;

export const hasTicks = () => ticks.length > 0;

function runTicks() {
  while (ticks.length > 0) ticks.shift()();
}

function runScheduled() {
  runTicks();
  willRun = false;
}

/** Runs a callback that `guard` has prepared, and then the ticks. */
export function runWithTicks(guarded) {
  const wouldRun = willRun;
  willRun = true;
  guarded();
  runTicks();
  willRun = wouldRun;
}

export function nextTick(callback, ...args) {
  ticks.push(guard(callback, args));
  if (willRun) return;

  willRun = true;
  first(runScheduled);
}

// `process.nextTick`. As in Node.js, a tick runs as soon as a timer's callback has returned, but a tick
// that a microtask has queued waits for all other microtasks.

import { first } from "../target/runtime/starlingmonkey/event-loop.js";
import { guard } from "./uncaught.js";

const ticks = [];
let isScheduled = false;

export const hasTicks = () => ticks.length > 0;

export function runTicks() {
  while (ticks.length > 0) ticks.shift()();
}

function runScheduled() {
  isScheduled = false;
  runTicks();
}

export function nextTick(callback, ...args) {
  ticks.push(guard(callback, args));
  if (isScheduled) return;

  isScheduled = true;
  first(runScheduled);
}

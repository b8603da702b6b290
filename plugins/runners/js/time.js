// The clock and the timers. The clock stands still while the code computes, and never goes back.

const NativeDate = globalThis.Date;

let startedMs = 0;
let nowMs = 0;

// In the order in which they were set, which decides between timers that are due at the same time.
const timers = new Map();
let lastTimer = 0;

export function startClock(ms) {
  startedMs = nowMs = ms;
}

export function advanceClockTo(ms) {
  nowMs = Math.max(nowMs, ms);
}

export function nextTimer() {
  let next;
  for (const timer of timers.values()) if (!next || timer.dueMs < next.dueMs) next = timer;
  return next;
}

export const isDue = (timer) => timer.dueMs <= nowMs;

// No real time passes: the clock moves to the timer.
export function fire(timer) {
  advanceClockTo(timer.dueMs);
  timers.delete(timer.id);
  if (timer.repeats) timers.set(timer.id, { ...timer, dueMs: nowMs + timer.delayMs });

  timer.callback(...timer.args);
}

function addTimer(callback, delayMs, args, repeats) {
  if (typeof callback !== "function") throw new TypeError("a timer's callback must be a function");

  const id = ++lastTimer;
  timers.set(id, { id, callback, args, repeats, delayMs, dueMs: nowMs + delayMs });
  return id;
}

// As in Node.js.
const delayOf = (ms) => (ms >= 1 && ms < 2 ** 31 ? Math.trunc(ms) : 1);
const clear = (id) => void timers.delete(id);

const Date = new Proxy(NativeDate, {
  apply: () => new NativeDate(nowMs).toString(),
  construct: (target, args, derived) => Reflect.construct(target, args.length > 0 ? args : [nowMs], derived),
});
NativeDate.now = () => nowMs;
NativeDate.prototype.constructor = Date;

export const timeGlobals = {
  Date,
  performance: {
    now: () => nowMs - startedMs,
    get timeOrigin() {
      return startedMs;
    },
  },
  setTimeout: (callback, ms, ...args) => addTimer(callback, delayOf(ms), args, false),
  setInterval: (callback, ms, ...args) => addTimer(callback, delayOf(ms), args, true),
  setImmediate: (callback, ...args) => addTimer(callback, 0, args, false),
  clearTimeout: clear,
  clearInterval: clear,
  clearImmediate: clear,
};

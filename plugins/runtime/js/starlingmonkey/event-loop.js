// Timers and waits for WASI pollables. The engine's own loop cannot wait for a pollable that
// JavaScript holds, so this one runs inside it: one task for each engine timer without a delay.
//
// While this loop blocks, no task of the engine runs. So nothing else may use the engine's timers,
// its `fetch`, or its streams of blobs.

import { subscribeDuration } from "wasi:clocks/monotonic-clock@0.2.1";
import { poll } from "wasi:io/poll@0.2.1";

// A poll costs as much as many tasks, so a busy loop makes one only after this many rounds.
const ROUNDS_PER_POLL = 8;
// A poll's cost grows with its pollables. Beyond this many, those that an earlier poll found idle are
// left out for a while, so that many idle requests do not slow down each step of a busy one.
const FEW_WAITS = 32;
const REST_MS_PER_WAIT = 0.02;
// A backlog may never end, as with a stream of messages. A closed connection needs only a few rounds.
const BACKLOG_ROUNDS_MAX = 32;
const RECEIVED_BYTES_MAX = 2 << 20;
const DISPOSE = Symbol.dispose ?? Symbol.for("dispose");

const engineTimeout = globalThis.setTimeout;
const engineBlobStream = Blob.prototype.stream;

// The tasks of the current round and of the next one. A cancelled task has no `run`.
let round = [];
let next = [];
// The tasks that precede all others.
const urgent = [];
// Ordered by their due time.
const timers = [];
// The task for each pollable.
const waits = new Map();
// The pollables that no poll of all has seen yet, and the time of the next such poll.
const recent = new Set();
let fullPollDue = 0;
// A pollable that becomes ready no later than the first timer is due.
let alarm;
// An alarm may ring a moment before `performance.now()` reaches its due time.
let lastAlarmDue = 0;
let busyRounds = 0;
let isScheduled = false;
let isClockRunning = false;

// Without the `clock` grant, the clock stands still and a timer traps. Each reading is a call to the host.
const hasClock = () => (isClockRunning ||= performance.now() > 0);
const now = () => Math.max(performance.now(), lastAlarmDue);

export const drop = (resource) => resource?.[DISPOSE]();

/** The engine frees what the host has handed over only when an export returns. `onFull` can make one return. */
export const received = { bytes: 0, onFull: undefined };

export function countReceived(bytes) {
  received.bytes += bytes;
  if (received.bytes < RECEIVED_BYTES_MAX) return;

  received.bytes = 0;
  received.onFull?.();
}

function schedule() {
  if (isScheduled) return;
  isScheduled = true;

  // `fetch` must work without a clock. Reading a blob is the engine's only other task. It leaves 8 kB of
  // garbage each time.
  if (hasClock()) engineTimeout(tick, 0);
  else engineBlobStream.call(new Blob()).getReader().read().then(tick);
}

/** Runs `run` in the next round, after all microtasks. Returns a task for `cancel`. */
export function soon(run) {
  const task = { run };
  next.push(task);
  schedule();
  return task;
}

/** Runs `run` after all microtasks, but before any other task. */
export function first(run) {
  urgent.push({ run });
  schedule();
}

// The index of the first timer that is due later.
function indexAfter(due) {
  let low = 0;
  let high = timers.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (timers[middle].due > due) high = middle;
    else low = middle + 1;
  }
  return low;
}

/** Runs `run` after a delay. Returns a task for `cancel`. */
export function after(ms, run) {
  const task = { run, due: now() + ms };
  timers.splice(indexAfter(task.due), 0, task);
  schedule();
  return task;
}

export function cancel(task) {
  task.run = undefined;
  for (let at = indexAfter(task.due) - 1; at >= 0 && timers[at].due === task.due; at--) {
    if (timers[at] === task) return void timers.splice(at, 1);
  }
}

function endWait(pollable) {
  if (!waits.delete(pollable)) return;
  recent.delete(pollable);
  drop(pollable);
}

function beginWait(pollable, task) {
  waits.set(pollable, task);
  recent.add(pollable);
  schedule();

  return () => {
    task.run = undefined;
    endWait(pollable);
  };
}

/** Runs `run` once a pollable is ready, and drops the pollable. The result ends the wait early. */
export const whenReady = (pollable, run) => beginWait(pollable, { run, repeats: false });

/** Runs `run` after each poll that finds a pollable ready. The result ends that, and drops the pollable. */
export const wheneverReady = (pollable, run) => beginWait(pollable, { run, repeats: true });

/** Waits for a pollable without running any task, and drops it. */
export function blockUntil(pollable) {
  pollable.block();
  drop(pollable);
}

function setAlarm(due) {
  if (alarm?.due <= due) return;
  drop(alarm?.pollable);
  alarm = { due, pollable: subscribeDuration(Math.ceil(Math.max(due - now(), 0) * 1e6)) };
}

function pollOnce(mayBlock) {
  const isFull = waits.size <= FEW_WAITS || now() >= fullPollDue;
  const due = Math.min(mayBlock ? Infinity : now(), timers[0]?.due ?? Infinity, isFull ? Infinity : fullPollDue);
  if (due < Infinity) setAlarm(due);

  const pollables = Array.from(isFull ? waits.keys() : recent);
  if (alarm) pollables.push(alarm.pollable);
  const ready = poll(pollables);
  countReceived(4 * (ready.length + 8));

  for (const index of ready) {
    const pollable = pollables[index];
    if (pollable === alarm?.pollable) {
      lastAlarmDue = Math.max(lastAlarmDue, alarm.due);
      alarm = undefined;
      drop(pollable);
    } else {
      const task = waits.get(pollable);
      next.push(task);
      if (!task.repeats) endWait(pollable);
    }
  }

  if (!isFull) return;
  recent.clear();
  // Without a clock, no alarm could end the rest.
  if (waits.size > FEW_WAITS && hasClock()) fullPollDue = now() + waits.size * REST_MS_PER_WAIT;
}

/**
 * Runs `run` once all that has happened since the loop last ran has been handled, with its consequences. The
 * loop stands still between two calls of an export.
 */
export function afterBacklog(run, roundsLeft = BACKLOG_ROUNDS_MAX) {
  const hasTasks = () => urgent.length + round.length + next.length > 0 || (timers.length > 0 && timers[0].due <= now());

  if (waits.size > 0 && !hasTasks()) {
    fullPollDue = 0;
    pollOnce(false);
  }

  if (hasTasks() && roundsLeft > 0) soon(() => afterBacklog(run, roundsLeft - 1));
  else run();
}

function beginRound() {
  const mayWait = waits.size > 0 || timers.length > 0;
  if (mayWait && (next.length === 0 || ++busyRounds % ROUNDS_PER_POLL === 0)) pollOnce(next.length === 0);

  const time = timers.length > 0 ? now() : 0;
  while (timers.length > 0 && timers[0].due <= time) next.push(timers.shift());

  const emptied = round;
  round = next;
  next = emptied;
}

function tick() {
  isScheduled = false;
  if (urgent.length + round.length === 0) beginRound();

  const task = urgent.shift() ?? round.shift();
  if (urgent.length + round.length + next.length + timers.length + waits.size > 0) schedule();
  task?.run?.();
}

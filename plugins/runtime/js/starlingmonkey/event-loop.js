// Timers and waits for WASI pollables. The engine's own loop cannot wait for a pollable that
// JavaScript holds, so this one runs inside it: one task for each engine timer without a delay.
//
// While this loop blocks, no task of the engine runs. So nothing else may use the engine's timers,
// its `fetch`, or its streams of blobs.

import { subscribeDuration } from "wasi:clocks/monotonic-clock@0.2.1";
import { poll } from "wasi:io/poll@0.2.1";

// A poll costs as much as many tasks, so a busy loop makes one only after this many rounds.
const ROUNDS_PER_POLL = 8;
const DISPOSE = Symbol.dispose ?? Symbol.for("dispose");

const engineTimeout = globalThis.setTimeout;
const engineBlobStream = Blob.prototype.stream;

// The tasks of the current round and of the next one. A cancelled task has no `run`.
let round = [];
let next = [];
// Ordered by their due time.
const timers = [];
// The callback for each pollable.
const waits = new Map();
// A pollable that becomes ready no later than the first timer is due.
let alarm;
// An alarm may ring a moment before `performance.now()` reaches its due time.
let lastAlarmDue = 0;
let busyRounds = 0;
let isScheduled = false;

const now = () => Math.max(performance.now(), lastAlarmDue);

export const drop = (resource) => resource?.[DISPOSE]();

function schedule() {
  if (isScheduled) return;
  isScheduled = true;

  // Without the `clock` grant, the clock stands still and a timer traps, but `fetch` must work. Reading
  // a blob is the engine's only other task. It leaves 8 kB of garbage each time.
  if (performance.now() > 0) engineTimeout(tick, 0);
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
  round.unshift({ run });
  schedule();
}

/** Runs `run` after a delay. Returns a task for `cancel`. */
export function after(ms, run) {
  const task = { run, due: now() + ms };
  let at = timers.length;
  while (at > 0 && timers[at - 1].due > task.due) at--;
  timers.splice(at, 0, task);
  schedule();
  return task;
}

export function cancel(task) {
  task.run = undefined;
  const at = timers.indexOf(task);
  if (at >= 0) timers.splice(at, 1);
}

/** Runs `run` once a pollable is ready, and drops the pollable. The result ends the wait early. */
export function whenReady(pollable, run) {
  waits.set(pollable, run);
  schedule();
  return () => waits.delete(pollable) && drop(pollable);
}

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

function pollOnce() {
  if (next.length > 0) setAlarm(now());
  else if (timers.length > 0) setAlarm(timers[0].due);

  const pollables = [...waits.keys()];
  if (alarm) pollables.push(alarm.pollable);
  for (const index of poll(pollables)) {
    const pollable = pollables[index];
    if (pollable === alarm?.pollable) {
      lastAlarmDue = Math.max(lastAlarmDue, alarm.due);
      alarm = undefined;
    } else {
      next.push({ run: waits.get(pollable) });
      waits.delete(pollable);
    }
    drop(pollable);
  }
}

function beginRound() {
  const mayWait = waits.size > 0 || timers.length > 0;
  if (mayWait && (next.length === 0 || ++busyRounds % ROUNDS_PER_POLL === 0)) pollOnce();

  const time = now();
  while (timers.length > 0 && timers[0].due <= time) next.push(timers.shift());
  [round, next] = [next, round];
}

function tick() {
  isScheduled = false;
  if (round.length === 0) beginRound();

  const task = round.shift();
  if (round.length + next.length + timers.length + waits.size > 0) schedule();
  task?.run?.();
}

// Whether the cluster would retry a task.
//
// The rules are those of the functions `check_retry` in host/core/ledger/src/shard/.

import { get, unlessMissing } from "../api.js";
import { PAGE_SIZE } from "../widgets.js";
import { sessionPath } from "./session-actions.js";

const INTERRUPTED = "$interrupted";

const readTask = (id) => get(`/v1/tasks/${id}`).catch(unlessMissing);

export const isRetryState = ({ state }) => ["dead-letter", "cancelled", "retrying"].includes(state);

/** Whether the handler did further work after a cancel had interrupted it. */
function hasCompensated(journal) {
  const mark = journal.get(INTERRUPTED);
  const isWork = ({ name, kind, created }) =>
    kind === "step" ? !name.startsWith("$") : kind === "child" && created >= mark.settled;

  return mark && [...journal.values()].some((entry) => entry.seq > mark.seq && isWork(entry));
}

/** Orders the turns of a session as they run. */
function compareTurns(a, b) {
  const due = ({ spec, created }) => Math.max(spec.not_before ?? 0, created);
  return due(a) - due(b) || a.id.localeCompare(b.id);
}

/** The turn of `session` that started last, if its task is known. `task` is one of its turns. */
async function lastStarted(session, task) {
  const { namespace, capability, name, current, turns = [] } = session;
  const hadItsTurn = ({ task, offset }) => offset !== undefined || task === current;

  for (const { task: id, state } of turns.filter(hadItsTurn).reverse()) {
    const turn = id === task.id ? task : await readTask(id);
    if (turn?.attempts > 0) return turn;
    // The task is past its retention, but only a turn that started can have completed.
    if (!turn && state === "completed") return { id, spec: {}, created: session.active };
  }

  // A session forgets its turns with their events, which the tasks may outlast.
  const label = `quorate.session=${name}`;
  const query = { namespace, capability, label, order: "newest", limit: PAGE_SIZE };
  const { tasks } = await get("/v1/tasks", query);
  const started = tasks.filter((turn) => turn.spec.session === name && turn.attempts > 0);
  return started.sort(compareTurns).at(-1);
}

async function turnRefusal(task) {
  const { namespace, capabilities, session: name } = task.spec;
  const path = sessionPath({ capability: capabilities[0], name });
  const session = await get(path, { namespace }).catch(unlessMissing);
  if (!session || session.created > task.created) return "its session has been deleted";

  const latest = await lastStarted(session, task);
  if (!latest || latest.id === task.id) return null;
  const isSuperseded = task.attempts > 0 || compareTurns(latest, task) > 0;
  return isSuperseded ? "a later turn of its session has started" : null;
}

/**
 * The reason why the cluster would refuse to retry `task`, or null. Only a cancelled task needs its
 * `journal`.
 */
export async function retryRefusal(task, journal = new Map()) {
  const { spec, run, finished } = task;
  if (spec.deadline && spec.deadline <= Date.now() * 1000) return "its deadline has passed";
  if (!finished) return null;

  if (spec.session && run?.cancel?.stop) return "it is a turn that was stopped";
  if (hasCompensated(journal)) return "it has compensated for its steps";
  return spec.session ? turnRefusal(task) : null;
}

/** The refusals of a list's `tasks`, by id. A refusal is final, so `known` keeps it. */
export async function retryRefusals(tasks, known = new Map()) {
  const check = async (task) => known.set(task.id, await retryRefusal(task));
  await Promise.all(tasks.filter((task) => !known.get(task.id)).map(check));
  return known;
}

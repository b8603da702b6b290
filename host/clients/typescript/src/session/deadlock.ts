/** Refuses a turn's wait for a later turn of its own session, which could never start. */

import { sharedContext } from "../async-context.js";
import { libraryError } from "../permanence.js";
import type { Transport } from "../transport.js";
import type { Task } from "../values.js";

interface Spec {
  namespace?: string;
  capabilities?: string[];
  session?: string;
}

interface RunningTurn {
  urls: readonly string[];
  session: string;
  isOver: boolean;
}

const currentTurn = sharedContext<RunningTurn>("turn");

/** Identifies the session of a turn within its cluster. */
function sessionOf({ namespace, capabilities, session }: Spec): string | undefined {
  return session === undefined ? undefined : `${namespace}\0${capabilities?.[0]}\0${session}`;
}

/** Runs `start` as a turn, which lasts until the returned function is called. */
export function asTurn(urls: readonly string[], spec: Spec, start: () => void): () => void {
  const turn = { urls, session: sessionOf(spec) as string, isOver: false };
  currentTurn.run(turn, start);
  return () => void (turn.isOver = true);
}

export function isInTurn(): boolean {
  return currentTurn.getStore()?.isOver === false;
}

/** Throws if the caller is a turn that holds back this unfinished task. */
export function checkMayAwait(http: Transport, task: Task): void {
  const turn = currentTurn.getStore();
  if (!turn || turn.isOver || turn.session !== sessionOf(task.spec)) return;
  // Another cluster may have a session of the same name.
  if (!http.urls.some((url) => turn.urls.includes(url))) return;

  throw libraryError(
    `a turn cannot wait for task ${task.id} of its own session, because turns run one at a time; ` +
      "use `job.send`, and return",
  );
}

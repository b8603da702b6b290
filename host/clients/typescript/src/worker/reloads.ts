/**
 * Makes a worker yield when its module is evaluated again in the same process, as by `next dev`.
 *
 * Nothing announces that. A worker is taken for a reload of another if both serve one capability in
 * one namespace, and their stacks at creation show two evaluations of the same module. Workers that
 * one evaluation creates, in a loop or through a function, all run.
 */

import { type Frame, programFrames } from "./call-sites.js";

/** Other copies of this library read these fields, so they are stable. */
export interface Origin {
  frames: readonly Frame[];
  /** Equal for the workers that were created without an `await` between them. */
  burst: object;
  /** Differs among the copies of this library. A reload evaluates a bundled copy again. */
  library: object;
}

export interface RunningWorker {
  origin: Origin;
  name: string;
  /** The cluster and the namespace. */
  scope: string;
  capabilities: readonly string[];
  yield(reason: string): void;
  ended: Promise<unknown>;
}

interface Registry {
  workers: Set<RunningWorker>;
  burst?: object;
}

const LIBRARY = {};

function registry(): Registry {
  const shared = globalThis as unknown as Record<symbol, Registry | undefined>;
  return (shared[Symbol.for("quorate.workers")] ??= { workers: new Set() });
}

/** Describes the code that is creating a worker now. */
export function currentOrigin(): Origin {
  const shared = registry();
  if (!shared.burst) queueMicrotask(() => (shared.burst = undefined));
  return { frames: programFrames(), burst: (shared.burst ??= {}), library: LIBRARY };
}

/**
 * Lets the workers yield that this one replaces, and lists it until it has ended. Returns the end of
 * those that have its name, if any: their running steps could not be recorded once it registers.
 */
export function takeOver(worker: RunningWorker): Promise<unknown> | undefined {
  const { workers } = registry();
  const replaced = [...workers].filter((earlier) => replaces(worker, earlier));
  for (const earlier of replaced) earlier.yield("its module was evaluated again");

  workers.add(worker);
  void worker.ended.then(() => workers.delete(worker));

  const namesakes = replaced.filter(({ name }) => name === worker.name);
  return namesakes.length > 0 ? Promise.all(namesakes.map(({ ended }) => ended)) : undefined;
}

function replaces(worker: RunningWorker, earlier: RunningWorker): boolean {
  const competes = worker.capabilities.some((name) => earlier.capabilities.includes(name));
  return competes && worker.scope === earlier.scope && isReload(worker.origin, earlier.origin);
}

function isReload(later: Origin, earlier: Origin): boolean {
  const isOtherEvaluation = (frame: Frame, other: Frame) => {
    if (frame.file !== other.file) return false;
    if (frame.edition !== other.edition) return true;
    // One evaluation of a module runs without a pause while its loader is on the stack.
    return frame.isLoading && other.isLoading && later.burst !== earlier.burst;
  };
  if (later.frames.some((frame) => earlier.frames.some((it) => isOtherEvaluation(frame, it)))) {
    return true;
  }

  const [[site], [earlierSite]] = [later.frames, earlier.frames];
  const isSameSite = site && site.file === earlierSite?.file && site.line === earlierSite.line;
  return isSameSite === true && later.library !== earlier.library;
}

/** Turns a submission's options into the API's task fields. */

import { duration, instant, noOtherOptions } from "./checks.js";
import type { SubmitOptions } from "./options.js";
import { workFields } from "./routing.js";

// The API's default for the longest wait between attempts, which would cut a longer `backoffMs`.
const BACKOFF_MAX_DEFAULT_MS = 30_000;

const OPTIONS: Record<keyof SubmitOptions, true> = {
  key: true,
  queue: true,
  priority: true,
  fairnessKey: true,
  routingKey: true,
  cost: true,
  labels: true,
  delayMs: true,
  notBefore: true,
  deadline: true,
  attempts: true,
  backoffMs: true,
  backoffMaxMs: true,
  queueTimeoutMs: true,
  startTimeoutMs: true,
  runTimeoutMs: true,
  heartbeatTimeoutMs: true,
  fields: true,
};

/** Refuses a misspelled option. `submit` does not, because its callers may pass other keys. */
export function checkSubmitOptions(method: string, settings: SubmitOptions): void {
  const others = Object.entries(settings).filter(([name]) => !Object.hasOwn(OPTIONS, name));
  noOtherOptions(method, Object.fromEntries(others));
}

/** The fields of a task, except for its input and its idempotency key. */
export function taskFields(
  capability: string | readonly string[],
  settings: SubmitOptions,
): object {
  const { fields } = settings;
  // An infinite limit is none, which leaves the API's default.
  const limit = (name: keyof SubmitOptions) =>
    settings[name] === Infinity ? undefined : duration(name, settings[name]);
  const backoffMs = duration("backoffMs", settings.backoffMs);
  const isLong = backoffMs !== undefined && backoffMs > BACKOFF_MAX_DEFAULT_MS;
  return {
    capabilities: [capability].flat(),
    queue: settings.queue,
    priority: settings.priority,
    fairness_key: settings.fairnessKey,
    ...workFields(settings),
    labels: settings.labels,
    delay_ms: duration("delayMs", settings.delayMs),
    not_before: instant("notBefore", settings.notBefore),
    deadline: instant("deadline", settings.deadline),
    ...fields,
    retry: {
      attempts_max: settings.attempts,
      backoff_ms: backoffMs,
      backoff_max_ms: limit("backoffMaxMs") ?? (isLong ? backoffMs : undefined),
      ...(fields?.retry as object | undefined),
    },
    timeouts: {
      queue_ms: limit("queueTimeoutMs"),
      start_ms: limit("startTimeoutMs"),
      run_ms: limit("runTimeoutMs"),
      heartbeat_ms: limit("heartbeatTimeoutMs"),
      ...(fields?.timeouts as object | undefined),
    },
  };
}

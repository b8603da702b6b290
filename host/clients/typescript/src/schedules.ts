/** Adds a schedule. */

import { invalid } from "./checks.js";
import type { Client } from "./client.js";
import type { ScheduleOptions, SubmitOptions } from "./options.js";
import type { Schedule } from "./records.js";
import type { Shape } from "./shape.js";
import { checkSubmitOptions, taskFields } from "./submit.js";
import { encode } from "./values.js";

export const SCHEDULE: Shape = { name: "string", cron: "string" };

interface Definition {
  name: string;
  cron: string;
  capability: string | readonly string[];
  input: unknown;
}

export async function addSchedule(
  client: Client,
  { name, cron, capability, input }: Definition,
  options: ScheduleOptions,
): Promise<Schedule> {
  const { timeZone: time_zone, paused, overlap, ...taskOptions } = options;
  for (const option of ["key", "delayMs", "notBefore", "deadline"] as const) {
    const value = (taskOptions as SubmitOptions)[option];
    if (value !== undefined) throw invalid(option, "left out of a schedule", value);
  }
  checkSubmitOptions("addSchedule", taskOptions);
  const [{ data, contentType }, fields] = [encode(input), taskFields(capability, taskOptions)];
  const task = { input: await client.store(data), content_type: contentType, ...fields };
  const warn = (text: string) => process.emitWarning(`schedule ${name}: ${text}`, "QuorateWarning");
  const request = { method: "POST", path: "/v1/schedules", query: client.http.scope(), once: true };
  const body = { name, cron, time_zone, paused, overlap: overlap ?? undefined, task };
  return client.http.json({ ...request, shape: SCHEDULE, warn }, body);
}

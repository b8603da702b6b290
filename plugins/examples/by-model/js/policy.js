// Sends a request to the least loaded server whose `model` label lists the body's model.

import { leastLoaded, reject } from "./routing.js";

export const inputs = { attributes: ["body:/model"], recorded: ["body:/model"] };

export function decide(work, endpoints) {
  const model = work.attribute("body:/model");
  if (model === undefined) return reject(400, "the request names no model");

  const serving = endpoints.filter((endpoint) => endpoint.labelHas("model", model));
  if (serving.length === 0) return reject(404, `no server has the model ${model}`);

  // If all of them are busy, the request waits.
  return leastLoaded(work, serving);
}

// Selects with the helper that the path names, or rejects with a description of its inputs.

import { leastLoaded, lowestScore, reject, rendezvous } from "./routing.js";

export const inputs = {
  attributes: ["path", "body:/model"],
  recorded: ["body:/model"],
  prefixFields: ["/tools", "/messages"],
  ignoredKeys: ["cache_control"],
};

let observed = "0 0";

export function decide(work, endpoints) {
  switch (work.attribute("path")) {
    case "/first":
      return endpoints[0];
    case "/least-loaded":
      return leastLoaded(work, endpoints);
    case "/lowest-score":
      return lowestScore(work, endpoints, (endpoint) => endpoint.slot);
    case "/rendezvous":
      return rendezvous(work.key, endpoints);
  }

  const skipped = endpoints.filter((endpoint) => endpoint.isSkipped).length;
  const message = `${skipped} of ${endpoints.length} ${observed} ${work.attribute("body:/model")}`;
  return reject(429, message, { retryAfterMs: 2000 });
}

export function observe(endpoint, { status, retryAfterMs }) {
  observed = `${status ?? 0} ${retryAfterMs ?? 0}`;
}

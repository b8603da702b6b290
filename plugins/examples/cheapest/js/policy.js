// Picks the cheapest agent in the entry node's zone whose reported queue is under 5.

export const inputs = { metrics: true };

export function score(work, endpoint) {
  const queue = endpoint.metric("queue");
  if (queue === undefined || queue >= 5) return undefined;
  if (endpoint.label("zone") !== work.entryLabel("zone")) return undefined;

  // A missing or invalid price is NaN, which excludes the agent too.
  return Number.parseFloat(endpoint.label("price"));
}

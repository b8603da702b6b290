// The policy. README.md lists what it can read and export.

// The optional inputs, such as `metrics: true` or `attributes: ["body:/model"]`.
export const inputs = {};

// The lowest score wins, and `undefined` excludes the endpoint.
export function score(work, endpoint) {
  return endpoint.inFlight;
}

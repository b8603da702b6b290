/** What the functions of Node.js throw when their signal aborts. */
export function abortError({ reason }) {
  return Object.assign(new Error("The operation was aborted", { cause: reason }), { name: "AbortError", code: "ABORT_ERR" });
}

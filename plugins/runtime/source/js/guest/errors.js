// The errors that stand-ins throw. The snapshot and the scripts of modules/ share this file.

const REFUSED = "ERR_SANDBOX_UNSUPPORTED";

/** The error for something that Node.js can do, and the sandbox cannot. */
export function refusal(what, wayOut = "do without it, or run this file as an external worker") {
  return withCode(REFUSED, new Error(`the sandbox lacks ${what}; ${wayOut}`));
}

export const isRefusal = (error) => error?.code === REFUSED;

/** Refuses those of the named options that are set. */
export function refuseOptions(owner, options, names) {
  const name = names.find((one) => options?.[one] !== undefined);
  if (name) throw refusal(`the option ${name} of ${owner}`);
}

export const withCode = (code, error) => Object.assign(error, { code });

export function invalidType(name, expected) {
  return withCode("ERR_INVALID_ARG_TYPE", new TypeError(`The "${name}" argument must be ${expected}`));
}

export function checkInteger(name, value, min, max) {
  if (typeof value !== "number") throw invalidType(name, "of type number");
  if (Number.isInteger(value) && value >= min && value <= max) return value;

  const message = `The value of "${name}" is out of range. It must be >= ${min} && <= ${max}. Received ${value}`;
  throw withCode("ERR_OUT_OF_RANGE", new RangeError(message));
}

/** What the functions of Node.js throw when their signal aborts. */
export function abortError({ reason }) {
  return Object.assign(new Error("The operation was aborted", { cause: reason }), { code: "ABORT_ERR", name: "AbortError" });
}

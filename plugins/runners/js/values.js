// Encodes the values that leave the code. `JSON.stringify` would silently change some of them.

// The core reads no deeper than 64 levels, of which the answer itself needs four.
const DEPTH_MAX = 60;

const HINTS = {
  BigInt: "use Number() or String()",
  Error: "use its message",
  Map: "use Object.fromEntries()",
  Promise: "add `await`",
  Set: "use [...set]",
};
const GENERAL_HINT = "convert it to an object, array, string, number, boolean or null";

// Throws a `TypeError` that says which part of the value, called `name`, is not JSON.
export function encodeValue(value, name) {
  const path = [];

  function reject(problem) {
    const place = path.slice(0, 8).map((key) => `[${JSON.stringify(key)}]`);
    throw new TypeError(`${name}${place.join("")} is not JSON: ${problem}`);
  }

  function checkNumber(number) {
    if (!Number.isFinite(number)) reject(`it is ${number}`);

    // A tool's 64-bit id has lost digits, and would now name another record.
    const size = Math.abs(number);
    if (size >= 2 ** 53 && size <= 2 ** 64) reject("an integer beyond 2^53 may be rounded; get it from the tool as a string");
  }

  function check(part) {
    if (typeof part?.toJSON === "function") part = part.toJSON();
    if (part === null || part === undefined || typeof part === "boolean") return;
    if (typeof part === "number") return checkNumber(part);
    if (typeof part === "string") return part.isWellFormed() || reject("it has a lone surrogate");

    const kind = Object.prototype.toString.call(part).slice("[object ".length, -1);
    if (kind !== "Object" && kind !== "Array") reject(`it has the type \`${kind}\`; ${HINTS[kind] ?? GENERAL_HINT}`);
    if (path.length === DEPTH_MAX) reject(`it contains itself, or has more than ${DEPTH_MAX} levels`);

    for (const key of kind === "Array" ? part.keys() : Object.keys(part)) {
      check(key);
      path.push(key);
      check(part[key]);
      path.pop();
    }
  }

  check(value);
  return JSON.stringify(value) ?? "null";
}

// Compares two JSON values, whatever the order of their keys.
export function areEqual(a, b) {
  if (Object(a) !== a || Object(b) !== b) return a === b;
  if (Array.isArray(a) !== Array.isArray(b)) return false;

  const keys = Object.keys(a);
  return keys.length === Object.keys(b).length && keys.every((key) => Object.hasOwn(b, key) && areEqual(a[key], b[key]));
}

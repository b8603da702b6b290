// Describes a thrown value so that a model can repair its code.

import { inspect } from "node-inspect-extracted";

const MESSAGE_LENGTH_MAX = 4096;

// The engine gives this file name to the code of an `eval`. A place in text that it has failed to parse,
// which may be JSON, has no function.
const FRAME = /at (.*) \(<input>:(\d+)/g;
const PLACE = /at <input>:(\d+)/;

// The engine uses the second if it has no memory left for the first. The third needs a gigabyte.
const OUT_OF_MEMORY = ["out of memory", "Invalid error message", "string too long"];

// A tool has failed for good, or its call was not approved.
export class ToolError extends Error {
  static {
    this.prototype.name = "ToolError";
  }
}

// As in Node.js, a stack starts with the error, so that the console shows it. It has only the code's frames.
export function formatStack(error, frames) {
  const describeFrame = (frame) => {
    const place = `<input>:${frame.getLineNumber()}`;
    return `\n    at ${frame.getFunction() ? `${frame.getFunctionName() || "<anonymous>"} (${place})` : place}`;
  };

  const own = frames.filter((frame) => frame.getFileName() === "<input>");
  return Error.prototype.toString.call(error) + own.map(describeFrame).join("");
}

export function failure(type, message, line = null) {
  return { type, message: message.slice(0, MESSAGE_LENGTH_MAX).toWellFormed(), line };
}

// The innermost line of the code in an error's stack, outside the error's own constructors.
export function lineOf(error) {
  if (!(error instanceof Error)) return null;

  const constructors = [];
  for (let type = error.constructor; type; type = Object.getPrototypeOf(type)) constructors.push(type.name);

  const frame = [...String(error.stack).matchAll(FRAME)].find(([, name]) => !constructors.includes(name));
  return frame ? Number(frame[2]) : null;
}

export function lineAt(source, position) {
  return source.slice(0, position).split("\n").length;
}

export function describeSyntaxError(error, source) {
  // The engine has refused what the parser accepts.
  if (error.pos === undefined) return failure(error.name, error.message, Number(PLACE.exec(error.stack)?.[1]) || null);

  // The parser appends the line and the column.
  const [, message, column] = /^(.*) \(\d+:(\d+)\)$/s.exec(error.message);
  const text = `${message} at column ${Number(column) + 1}${hintAt(source, error.pos)}`;
  return failure("SyntaxError", text, lineAt(source, error.pos));
}

function hintAt(source, position) {
  if (source.slice(0, position).trimEnd().endsWith("await")) return "; the function around `await` needs `async`";
  return source[position] === ":" ? "; the code must be JavaScript, without type annotations" : "";
}

export function describe(error, tools) {
  if (!(error instanceof Error)) return failure("Error", `the code threw ${inspect(error)}`);

  const line = lineOf(error);
  let message = String(error.message);
  if (message === "Intl is not defined") message = "`Intl` is not available here; use toFixed() or toISOString()";
  else if (error instanceof ReferenceError && message.endsWith("is not defined"))
    message += tools.length > 0 ? `; the tools are: ${tools.join(", ")}` : "; the code has no tools";

  // A subclass seldom sets its own name.
  const type = error.name === "Error" ? error.constructor.name : error.name;
  return failure(String(type || "Error").slice(0, 64).toWellFormed(), message, line);
}

export function isOutOfMemory(error, source) {
  // The engine throws `null` if it has no memory left for an error.
  if (error === null) return !/\b(?:throw|reject)\W+null\b/.test(source);
  return error instanceof globalThis.InternalError && OUT_OF_MEMORY.includes(error.message);
}

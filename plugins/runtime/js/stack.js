// Makes stack traces name the source files instead of the bundle.

// build.mjs defines SOURCE_LINES: for each line of the bundle, `COLUMN,FILE,LINE` for each part that
// has another origin. The runtime's own files have no FILE.
/* global SOURCE_FILES, SOURCE_LINES */

function describe(frame) {
  if (!frame.getFileName()?.endsWith("bundle.js")) return "";
  const parts = (SOURCE_LINES[frame.getLineNumber() - 1] ?? "").split(" ").map((part) => part.split(","));
  const [, file, line] = parts.findLast(([column]) => column < frame.getColumnNumber()) ?? parts[0];
  return file ? `    at ${frame.getFunctionName() || "<anonymous>"} (${SOURCE_FILES[file]}:${line})\n` : "";
}

// Most frames of an `async` call belong to the runtime, and are left out.
Error.stackTraceLimit = 32;
Error.prepareStackTrace = (error, frames) => frames.map(describe).filter(Boolean).slice(0, 10).join("");

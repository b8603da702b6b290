// Makes stack traces name the source files instead of the bundle.

// build.mjs defines SOURCE_LINES: for each line of the bundle, `COLUMN,FILE,LINE` for each part that
// has another origin. The runtime's own files have no FILE.
/* global SOURCE_FILES, SOURCE_LINES */

export function describeFrame(name, bundleLine, bundleColumn) {
  const parts = (SOURCE_LINES[bundleLine - 1] ?? "").split(" ").map((part) => part.split(","));
  const [, file, line] = parts.findLast(([column]) => column < bundleColumn) ?? parts[0];
  return file ? `    at ${name || "<anonymous>"} (${SOURCE_FILES[file]}:${line})\n` : "";
}

function describe(frame) {
  if (!frame.getFileName()?.endsWith("bundle.js")) return "";
  return describeFrame(frame.getFunctionName(), frame.getLineNumber(), frame.getColumnNumber());
}

// Only QuickJS has these hooks. Most frames of an `async` call belong to the runtime, and are left out.
Error.stackTraceLimit = 32;
Error.prepareStackTrace = (error, frames) => frames.map(describe).filter(Boolean).slice(0, 10).join("");

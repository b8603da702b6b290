// Compiles the code to a generator function that takes the run's helpers.

import { $, lower } from "./lowering.js";

const NEEDS_PARSER = /\b(?:async|await|export|import|throw|yield)\b/;

// The start of a line that is neither indented nor the end of a bracket.
const OUTER_LINE = /^[^\s)\]}]/gm;

// These would be valid in parentheses too, with another meaning.
const NO_EXPRESSION = /^(?:\{|\/\*|(?:class|function|let)\b)/;

// An indirect `eval` sees only the globals.
const toGenerator = (body) => (0, eval)(`(function* (${$}) {${body}\n})`);

export function compile(source) {
  return compileWithoutParser(source) ?? toGenerator(lower(source));
}

// The parser takes longer than all the rest of a short run. Synchronous code needs it only to find its
// last statement. So this guesses that from the layout, and the engine rejects a wrong guess.
function compileWithoutParser(source) {
  if (NEEDS_PARSER.test(source)) return undefined;

  const start = [...source.matchAll(OUTER_LINE)].at(-1)?.index ?? 0;
  const head = source.slice(0, start);
  const tail = source.slice(start).trimEnd();
  if (NO_EXPRESSION.test(tail) || !endsStatement(head, tail)) return undefined;

  const expression = tail.replace(/^return +(?=[^\s/])/, "").replace(/;$/, "");
  try {
    return toGenerator(`${head};return ${$}.mark("reached", ${start}, (${expression}\n))`);
  } catch {
    return undefined;
  }
}

// Whether `tail` cannot continue the last statement of `head`.
function endsStatement(head, tail) {
  const text = head.trimEnd();
  const line = text.slice(text.lastIndexOf("\n") + 1);
  if (line.includes("//")) return false;

  return line === "" || line.endsWith(";") || (line.endsWith("}") && /^\w/.test(tail));
}

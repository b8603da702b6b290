// `\p{…}` in regular expressions, for which the engine has no tables. The bundler turns such a
// literal into `new RegExp`, and supplies the ranges of each property that the code names.

import { memoize } from "./memoize.js";

const TOKEN = /\\([pP])\{([\w=]+)\}|\\[^]|[[\]]/g;
const CODE_POINT_END = 0x110000;

// By name, the start and the end of each range, in ascending order. A range excludes its end.
const tables = {};

export function addPropertyTables(more) {
  Object.assign(tables, more);
}

function rangesOf(name, isNegated) {
  if (!tables[name]) throw new SyntaxError(`the sandbox lacks \\p{${name}}, unless the source spells it out`);

  const bounds = isNegated ? [0, ...tables[name], CODE_POINT_END] : tables[name];
  let text = "";
  for (let at = 0; at < bounds.length; at += 2) {
    const [start, end] = [bounds[at], bounds[at + 1]];
    if (start < end) text += `\\u{${start.toString(16)}}-\\u{${(end - 1).toString(16)}}`;
  }
  return text;
}

function expand(source, flags) {
  // Only the flag `v` lets classes nest.
  const nests = flags.includes("v");
  let isInClass = false;
  return source.replace(TOKEN, (token, letter, name) => {
    if (token === "[" || token === "]") isInClass = token === "[";
    if (!letter) return token;

    const ranges = rangesOf(name, letter === "P");
    return isInClass && !nests ? ranges : `[${ranges}]`;
  });
}

const EngineRegExp = RegExp;

function construct(args, target) {
  const [pattern, givenFlags] = args;
  const isCopy = pattern instanceof EngineRegExp;
  const source = isCopy ? pattern.source : pattern;
  const hasProperty = typeof source === "string" && (source.includes("\\p{") || source.includes("\\P{"));
  const flags = hasProperty ? String(givenFlags ?? (isCopy ? pattern.flags : "")) : "";
  if (!flags.includes("u") && !flags.includes("v")) return Reflect.construct(EngineRegExp, args, target);

  const expression = Reflect.construct(EngineRegExp, [expanded(source, flags), flags], target);
  return Object.defineProperty(expression, "source", { value: source, configurable: true });
}

// A literal in a function is constructed at each call.
const expanded = memoize(expand);

globalThis.RegExp = new Proxy(EngineRegExp, {
  apply: (_, self, args) => construct(args, EngineRegExp),
  construct: (_, args, target) => construct(args, target === RegExp ? EngineRegExp : target),
});

// Packages compare this with `RegExp`. The engine's own copies of an expression need no expansion.
Object.defineProperty(EngineRegExp.prototype, "constructor", { value: RegExp });
Object.defineProperty(EngineRegExp, Symbol.species, {
  get() {
    return this === RegExp ? EngineRegExp : this;
  },
});

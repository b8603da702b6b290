// `\p{…}` in regular expressions, for which the engine has no tables. The bundler turns such a
// literal into `new RegExp`, and supplies the ranges of each property that the code names.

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

function expand([source, flags, ...rest]) {
  if (typeof source !== "string" || !/[uv]/.test(flags ?? "") || !/\\p\{/i.test(source)) return [source, flags, ...rest];

  // Only the flag `v` lets classes nest.
  const nests = flags.includes("v");
  let isInClass = false;
  const expanded = source.replace(TOKEN, (token, letter, name) => {
    if (token === "[" || token === "]") isInClass = token === "[";
    if (!letter) return token;

    const ranges = rangesOf(name, letter === "P");
    return isInClass && !nests ? ranges : `[${ranges}]`;
  });
  return [expanded, flags];
}

const EngineRegExp = RegExp;

globalThis.RegExp = new Proxy(EngineRegExp, {
  apply: (_, self, args) => EngineRegExp(...expand(args)),
  construct: (_, args, target) => Reflect.construct(EngineRegExp, expand(args), target === RegExp ? EngineRegExp : target),
});

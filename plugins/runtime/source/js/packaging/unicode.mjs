// Computes the tables of guest/unicode.js, with the regular expressions of Node.js.

const SURROGATES = [0xd800, 0xe000];
const PLANE_END = 0x10000;
const CODE_POINT_END = 0x110000;

// Surrogates would pair up, so each half of them gets a text of its own.
function allCodePoints() {
  const bounds = [0, SURROGATES[0], 0xdc00, SURROGATES[1], PLANE_END, CODE_POINT_END];
  return bounds.slice(1).map((end, at) => {
    const start = bounds[at];
    const width = start < PLANE_END ? 1 : 2;
    const units = new Uint16Array((end - start) * width);
    for (let point = start, unit = 0; point < end; point++) {
      if (width === 2) units[unit++] = 0xd7c0 + (point >> 10);
      units[unit++] = width === 2 ? 0xdc00 + (point & 0x3ff) : point;
    }
    return { start, width, text: Buffer.from(units.buffer).toString("utf16le") };
  });
}

function matcherOf(name) {
  try {
    return new RegExp(`\\p{${name}}+`, "gu");
  } catch {
    // The name was in a comment or a message.
    return undefined;
  }
}

/** Returns the ranges of each Unicode property that the code names. */
export function propertyTables(code) {
  const tables = {};
  let blocks;
  for (const name of new Set(Array.from(code.matchAll(/\\[pP]\{([\w=]+)\}/g), (match) => match[1]))) {
    const matcher = matcherOf(name);
    if (!matcher) continue;

    blocks ??= allCodePoints();
    tables[name] = blocks.flatMap(({ start, width, text }) =>
      [...text.matchAll(matcher)].flatMap(({ index, 0: run }) => [start + index / width, start + (index + run.length) / width]),
    );
  }
  return tables;
}

// Computes the tables of guest/unicode.js and guest/strings.js, from those of the running Node.js.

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

// Two marks swap places under NFD if the first has the higher combining class.
function compareClasses(one, other) {
  if ((one + other).normalize("NFD") !== one + other) return 1;
  return (other + one).normalize("NFD") === other + one ? 0 : -1;
}

/**
 * Returns the tables of guest/strings.js: each character's `canonical` and `compatible` decomposition,
 * the rank of each mark among the combining `classes`, and the character that each of `pairs` composes to.
 */
export function normalizationTables() {
  const tables = { canonical: {}, compatible: {}, classes: {}, pairs: {} };
  const marks = [];
  const assigned = allCodePoints().flatMap(({ text }) => text.match(/[^\p{Cn}\p{Co}\p{Cs}\uac00-\ud7a3]/gu) ?? []);

  for (const character of assigned) {
    const canonical = character.normalize("NFD");
    const compatible = character.normalize("NFKD");
    if (compatible !== canonical) tables.compatible[character] = compatible;

    // These two marks have the lowest and the highest class.
    const isMark = compareClasses(character, "\u0334") > 0 || compareClasses("\u0345", character) > 0;
    if (canonical !== character) tables.canonical[character] = canonical;
    else if (isMark) marks.push(character);
  }

  let rank = 0;
  for (const [at, mark] of marks.sort(compareClasses).entries()) {
    if (at === 0 || compareClasses(marks[at - 1], mark) !== 0) rank++;
    tables.classes[mark] = rank;
  }

  for (const [character, canonical] of Object.entries(tables.canonical)) {
    if (canonical.normalize("NFC") !== character) continue;
    const parts = [...canonical];
    const last = parts.pop();
    tables.pairs[parts.join("").normalize("NFC") + last] = character;
  }
  return tables;
}

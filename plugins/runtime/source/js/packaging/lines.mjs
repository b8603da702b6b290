// Reduces a source map to what guest/lines.js needs, and can read quickly.
//
// The table is `{ files, lines }`. For each line of the bundle, `lines` has the entries
// `COLUMN,FILE,LINE`, separated by spaces: from that column on, the code is from that line of
// `files[FILE]`. An entry without a file starts code that is not the user's.

import { unescape } from "node:querystring";

const DIGITS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const VALUES = Object.fromEntries([...DIGITS].map((digit, value) => [digit, value]));

// Base64 VLQ, as in ECMA-426.
function decode(segment) {
  const numbers = [];
  let [bits, shift] = [0, 0];
  for (const digit of segment) {
    bits |= (VALUES[digit] & 31) << shift;
    shift += 5;
    if (VALUES[digit] & 32) continue;

    numbers.push(bits & 1 ? -(bits >>> 1) : bits >>> 1);
    [bits, shift] = [0, 0];
  }
  return numbers;
}

/** `nameOf` turns a source of the map into the name that a stack trace shows. */
export function lineTable({ sources: urls, mappings }, nameOf) {
  const sources = urls.map((url) => unescape(url));
  // The bundler's plugins make up the others.
  const isOwn = sources.map((source) => !/^[a-z-]{2,}:|^</.test(source));
  let [file, line] = [0, 0];

  const lines = mappings.split(";").map((segments) => {
    const entries = [];
    let column = 0;
    let previous = "";
    for (const segment of segments ? segments.split(",") : []) {
      const [columns, files = 0, lines = 0] = decode(segment);
      column += columns;
      file += files;
      line += lines;

      const origin = isOwn[file] ? `${file},${line + 1}` : "";
      if (origin !== previous) entries.push(`${column},${origin}`);
      previous = origin;
    }
    return entries.join(" ");
  });
  return { files: sources.map((source, at) => (isOwn[at] ? nameOf(source) : "")), lines };
}

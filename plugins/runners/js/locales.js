// QuickJS has no locale data, and its methods that need some would silently differ from Node's.

// The order of ASCII in the default collation, without the capital letters.
const ORDER = "\t\n\v\f\r _-,;:!?.'\"()[]{}@*/\\&#%`^+<=>|~$0123456789abcdefghijklmnopqrstuvwxyz";

function refuse(name, instead) {
  throw new TypeError(`\`${name}\` is not available here; use ${instead}`);
}

// Letters decide first. Of two texts that differ only in case, the lowercase one comes first.
function sortKey(text) {
  const ranks = [...text.toLowerCase()].map((character) => ORDER.indexOf(character) + 1);
  if (ranks.includes(0)) refuse("localeCompare", "< and > for text that is not ASCII");

  const cases = text.replace(/[^A-Z]/g, "0").replace(/[A-Z]/g, "1");
  return `${ranks.map((rank) => String.fromCharCode(rank)).join("")}\0${cases}`;
}

function localeCompare(other, locale, options) {
  if (locale !== undefined || options !== undefined) refuse("localeCompare", "it without a locale and options");

  const [own, others] = [sortKey(String(this)), sortKey(String(other))];
  return own < others ? -1 : Number(own > others);
}

export function replaceLocaleMethods() {
  String.prototype.localeCompare = localeCompare;

  Number.prototype.toLocaleString = () => refuse("toLocaleString", "toFixed()");
  Object.defineProperty(BigInt.prototype, "toLocaleString", { value: () => refuse("toLocaleString", "toString()") });
  for (const name of ["toLocaleString", "toLocaleDateString", "toLocaleTimeString"])
    Date.prototype[name] = () => refuse(name, "toISOString()");
}

// `normalize` and the final sigma of `toLowerCase`, for which the engine has no tables.

import { define } from "./define.js";
import { addPropertyTables } from "./unicode.js";

/* global SNAPSHOT_PROPERTIES, NORMALIZATION */
addPropertyTables(SNAPSHOT_PROPERTIES);

const FORMS = ["NFC", "NFD", "NFKC", "NFKD"];
const NOT_ASCII = /[^\0-\x7f]/;
// Hangul composes by arithmetic, as in section 3.12 of the Unicode Standard.
const HANGUL = { syllables: 0xac00, count: 11172, leads: 0x1100, vowels: 0x1161, tails: 0x11a7 };
const VOWELS = 21;
const TAILS = 28;

// packaging/unicode.mjs describes the tables.
let tables;

function decomposeOne(character, isCompatible) {
  const index = character.charCodeAt(0) - HANGUL.syllables;
  if (index < 0 || index >= HANGUL.count) {
    return (isCompatible ? tables.compatible[character] : undefined) ?? tables.canonical[character] ?? character;
  }

  const lead = HANGUL.leads + Math.floor(index / (VOWELS * TAILS));
  const vowel = HANGUL.vowels + (Math.floor(index / TAILS) % VOWELS);
  const tail = index % TAILS;
  return String.fromCharCode(lead, vowel, ...(tail > 0 ? [HANGUL.tails + tail] : []));
}

const classOf = (character) => tables.classes[character] ?? 0;

function decompose(text, isCompatible) {
  const characters = [];
  for (const whole of text) {
    for (const character of decomposeOne(whole, isCompatible)) {
      const rank = classOf(character);
      let at = characters.length;
      while (rank > 0 && at > 0 && classOf(characters[at - 1]) > rank) at--;
      characters.splice(at, 0, character);
    }
  }
  return characters;
}

function composePair(starter, character) {
  const lead = starter.charCodeAt(0) - HANGUL.leads;
  const vowel = character.charCodeAt(0) - HANGUL.vowels;
  if (lead >= 0 && lead < 19 && vowel >= 0 && vowel < VOWELS) {
    return String.fromCharCode(HANGUL.syllables + (lead * VOWELS + vowel) * TAILS);
  }

  const index = starter.charCodeAt(0) - HANGUL.syllables;
  const tail = character.charCodeAt(0) - HANGUL.tails;
  const takesTail = index >= 0 && index < HANGUL.count && index % TAILS === 0;
  if (takesTail && tail > 0 && tail < TAILS) return String.fromCharCode(HANGUL.syllables + index + tail);
  return tables.pairs[starter + character];
}

function compose(characters) {
  const composed = [];
  let starter = -1;
  for (const character of characters) {
    const rank = classOf(character);
    const isBlocked = starter < composed.length - 1 && classOf(composed.at(-1)) >= rank;
    const pair = starter >= 0 && !isBlocked && composePair(composed[starter], character);
    if (pair) {
      composed[starter] = pair;
      continue;
    }

    if (rank === 0) starter = composed.length;
    composed.push(character);
  }
  return composed;
}

const { toLowerCase } = String.prototype;
const FINAL_SIGMA = new RegExp("(?<=\\p{Cased}\\p{Case_Ignorable}*)Σ(?!\\p{Case_Ignorable}*\\p{Cased})", "gu");

define(String.prototype, {
  normalize(form = "NFC") {
    if (!FORMS.includes(form)) throw new RangeError(`The normalization form should be one of ${FORMS.join(", ")}.`);

    const text = String(this);
    if (!NOT_ASCII.test(text)) return text;

    tables ??= JSON.parse(NORMALIZATION);
    const characters = decompose(text, form.includes("K"));
    return (form.endsWith("C") ? compose(characters) : characters).join("");
  },

  toLowerCase() {
    const lower = toLowerCase.call(this);
    return lower.includes("σ") ? toLowerCase.call(String(this).replace(FINAL_SIGMA, "ς")) : lower;
  },
});

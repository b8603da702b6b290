// `Intl.Collator`, on the weights of packaging/intl/collation.mjs, and the case mappings that depend on a language.

import { callable, optionOf, readData, resolveLocale, supportedLocalesOf } from "intl/locales";

import { refusal, refuseOptions } from "../../guest/errors.js";
import { memoize } from "../../guest/memoize.js";
import { COMMON_WEIGHT, FIRST_PRIMARY } from "./weights.js";

const NAME = "Collator";
const COMMON = String.fromCharCode(COMMON_WEIGHT);
// A sort compares each string many times.
const KEYS_MAX = 16_384;

// Returns a function that splits text into its units, and one that gives the three weights of a unit.
const tableOf = memoize((key) => {
  const { atoms, others } = readData(`${key}/collation`);
  const sequences = Object.keys(others).filter((unit) => [...unit].length > 1);
  const unit = new RegExp([...sequences.sort((one, other) => other.length - one.length), "[^]"].join("|"), "gu");

  const weightsOf = memoize((text) => {
    if (Object.hasOwn(others, text)) return others[text];

    // Half of a surrogate pair, as `slice` may leave one, follows all characters.
    if (!text.isWellFormed()) return [`\uffff${text}`, COMMON, COMMON];

    const position = text === "\uffff" ? -1 : atoms.indexOf(text);
    if (position < 0) throw refusal(`the sort order of U+${text.codePointAt(0).toString(16).toUpperCase()}`);
    return [String.fromCharCode(FIRST_PRIMARY + position), COMMON, COMMON];
  }, 4096);
  return { split: (text) => text.normalize("NFD").match(unit) ?? [], weightsOf };
});

class Comparer {
  static supportedLocalesOf = supportedLocalesOf;

  #resolved;
  #data;
  #table;
  #compare;

  constructor(locales = undefined, options = {}) {
    const { key, locale, extension, keywords } = resolveLocale(NAME, locales);
    refuseOptions(`Intl.${NAME}`, { collation: options.collation ?? keywords.co }, ["collation"]);
    if (optionOf(options, "usage", ["sort", "search"], NAME) === "search") throw refusal(`the usage search of Intl.${NAME}`, "leave the option out");

    this.#data = readData(`${key}/collation`);
    this.#table = tableOf(key);
    this.#resolved = {
      locale: extension ? `${locale}-u-${extension}` : locale,
      usage: "sort",
      sensitivity: optionOf(options, "sensitivity", ["base", "accent", "case", "variant"], NAME) ?? "variant",
      ignorePunctuation: Boolean(options.ignorePunctuation ?? this.#data.defaults.ignorePunctuation),
      collation: "default",
      numeric: Boolean(options.numeric ?? keywords.kn === "true"),
      caseFirst: optionOf(options, "caseFirst", ["upper", "lower", "false"], NAME) ?? keywords.kf ?? this.#data.defaults.caseFirst,
    };
  }

  get [Symbol.toStringTag]() {
    return `Intl.${NAME}`;
  }

  get compare() {
    if (this.#compare) return this.#compare;

    const keyOf = memoize((text) => this.#keyOf(text), KEYS_MAX);
    return (this.#compare = (one, other) => {
      const first = keyOf(String(one));
      const second = keyOf(String(other));
      return first < second ? -1 : Number(first > second);
    });
  }

  resolvedOptions() {
    return { ...this.#resolved };
  }

  // With the option `numeric`, a run of digits is one unit, which sorts by its length and then by its digits.
  #weigh(text) {
    const { split, weightsOf } = this.#table;
    const weighAll = (part) => split(part).map((unit) => [unit, ...weightsOf(unit)]);
    if (!this.#resolved.numeric) return weighAll(text);
    if (/[^\P{Nd}0-9]/u.test(text)) throw refusal("the numeric order of digits other than 0 to 9");

    return text.split(/0*(\d+)/).flatMap((part, at) => {
      if (at % 2 === 0) return weighAll(part);
      return [[part, weightsOf("0")[0] + String.fromCharCode(part.length) + part, COMMON, COMMON]];
    });
  }

  // Strings compare as their keys do.
  #keyOf(text) {
    const { sensitivity, ignorePunctuation, caseFirst } = this.#resolved;
    const reordersCases = caseFirst !== this.#data.defaults.caseFirst;
    const levels = { primary: "", secondary: "", cases: "", tertiary: "" };
    let isSkipping = false;

    for (const [unit, primary, secondary, tertiary] of this.#weigh(text)) {
      // A mark shares the fate of its letter.
      if (primary) isSkipping = ignorePunctuation && primary.charCodeAt(0) < this.#data.firstAfterPunctuation;
      if (isSkipping) continue;

      levels.primary += primary;
      levels.secondary += secondary;
      if (!reordersCases && sensitivity !== "case") {
        levels.tertiary += tertiary;
        continue;
      }

      const isUpper = unit !== unit.toLowerCase();
      const rank = isUpper === (caseFirst === "upper") ? "a" : "b";
      levels.cases += rank.repeat(primary.length);
      levels.tertiary += tertiary.replace(/[^]/g, (weight) => (primary ? rank : "a") + weight);
    }

    const secondary = this.#data.hasBackwardAccents ? levels.secondary.split("").reverse().join("") : levels.secondary;
    const further = { base: [], accent: [secondary], case: [levels.cases], variant: [secondary, levels.tertiary] };
    return [levels.primary, ...further[sensitivity]].join("\0");
  }
}

export const Collator = callable(Object.defineProperty(Comparer, "name", { value: NAME }));

/** `method` is `toLowerCase` or `toUpperCase`, and `locale` has one of the languages with exceptions. */
export function changeCase(text, method, locale) {
  const language = locale.slice(0, 2).toLowerCase();
  if (language === "tr" || language === "az") {
    if (method === "toUpperCase") return text.replaceAll("i", "İ").toUpperCase();
    return text.replace(/İ|I\u0307/g, "i").replaceAll("I", "ı").toLowerCase();
  }

  const isAffected = language === "lt" ? /[\u0300-\u036fÌÍĨ]/.test(text) : method === "toUpperCase" && /[\u0370-\u03ff\u1f00-\u1fffև]/.test(text);
  if (isAffected) throw refusal(`the special case mappings of the language ${language}`);
  return text[method]();
}

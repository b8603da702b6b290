// Chooses among the locales that the deployment has data for. packaging/intl/data.mjs describes the data.

import sandbox from "sandbox";

import { refusal } from "../../guest/errors.js";
import { memoize } from "../../guest/memoize.js";

export const readData = memoize((name) => sandbox.readJson(`/quorate/intl/${name}.json`), 1024);

function defaultLocale() {
  const { LC_ALL, LC_MESSAGES, LANG } = process.env;
  const name = (LC_ALL ?? LC_MESSAGES ?? LANG ?? "").split(/[.@]/)[0];
  return ["", "C", "POSIX"].includes(name) ? "en-US" : name.replace("_", "-");
}

function canonicalList(locales) {
  const isListed = typeof locales === "string" && Object.hasOwn(readData("locales"), locales);
  return isListed ? [locales] : Intl.getCanonicalLocales(locales);
}

function lookUp(tag) {
  const [base, extension = ""] = tag.split("-u-");
  const index = readData("locales");
  // Node.js would use this locale if it knew it, so no other may take its place.
  if (!Object.hasOwn(index, base)) {
    const literal = base.includes("-") ? `"${base}"` : `"${base}" with a region, as in "fi-FI",`;
    throw refusal(`the locale ${base} in this deployment`, `write ${literal} in the source, and deploy again`);
  }

  const keywords = Array.from(extension.matchAll(/\b(\w\w)\b((?:-\w{3,})*)/g), ([, name, value]) => [name, value.slice(1) || "true"]);
  return { ...index[base], extension, keywords: Object.fromEntries(keywords) };
}

/** Returns the `key` of a locale's data, the `locale` that a class reports, and the tag's `keywords`, such as `nu`. */
export function resolveLocale(className, locales) {
  const { key, resolved, extension, keywords } = lookUp((locales === undefined ? undefined : canonicalList(locales)[0]) ?? defaultLocale());
  return { key, locale: resolved[className], extension, keywords };
}

export const supportedLocalesOf = (locales) => canonicalList(locales).filter(lookUp);

/** Returns an option, which must be one of `values` if it is set. */
export function optionOf(options, name, values, className) {
  if (options[name] === undefined) return undefined;

  const value = String(options[name]);
  if (!values.includes(value)) throw new RangeError(`Value ${value} out of range for Intl.${className} options property ${name}`);
  return value;
}

/** Lets a class be called without `new`, as the three oldest of `Intl` can. */
export const callable = (Class) => new Proxy(Class, { apply: (_, self, args) => new Class(...args) });

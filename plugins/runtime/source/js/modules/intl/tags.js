import "./without-tags.js";

import { getCanonicalLocales } from "@formatjs/intl-getcanonicallocales";
import { Locale } from "@formatjs/intl-locale";
import { readData } from "intl/locales";

Object.assign(Intl, { getCanonicalLocales, Locale });
export { getCanonicalLocales, Locale };

export function supportedValuesOf(key) {
  if (!Object.hasOwn(readData("values"), key)) throw new RangeError(`Invalid key : ${key}`);
  return [...readData("values")[key]];
}

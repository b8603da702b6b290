// The classes of FormatJS. Each gets a locale's data when it is first asked for that locale.

import { DisplayNames as PortableDisplayNames } from "@formatjs/intl-displaynames";
import PortableListFormat from "@formatjs/intl-listformat";
import { NumberFormat as PortableNumberFormat } from "@formatjs/intl-numberformat";
import { PluralRules as PortablePluralRules } from "@formatjs/intl-pluralrules";
import PortableRelativeTimeFormat from "@formatjs/intl-relativetimeformat";
import { callable, resolveLocale, supportedLocalesOf } from "intl/locales";
import "intl/tags";
import sandbox from "sandbox";

import { refusal } from "../../guest/errors.js";

function withData(name, Portable) {
  // For each key of data, the tag under which FormatJS knows it.
  const tags = new Map();

  function load(key) {
    const file = `/quorate/intl/${key}/${name}.js`;
    if (!sandbox.readFile(file)) throw refusal(`Intl.${name} for the locale ${key}`);

    function __addLocaleData(data) {
      Portable.__addLocaleData(data);
      tags.set(key, data.locale);
    }
    sandbox.run(file, { [name]: { __addLocaleData } });
  }

  class Format extends Portable {
    static supportedLocalesOf = supportedLocalesOf;

    #locale;

    constructor(locales, options) {
      const { key, locale, extension } = resolveLocale(name, locales);
      if (!tags.has(key)) load(key);

      super(extension ? `${tags.get(key)}-u-${extension}` : tags.get(key), options);
      this.#locale = locale;

      // For this unit, ICU uses the pattern of the style `percent`, whose spaces FormatJS lacks in many locales.
      const isShortPercent = name === "NumberFormat" && options?.style === "unit" && options.unit === "percent" && options.unitDisplay !== "long";
      if (isShortPercent && !locale.startsWith("en")) throw refusal(`the unit percent for the locale ${locale}`, 'use the style "percent"');
    }

    resolvedOptions() {
      const resolved = super.resolvedOptions();
      return { ...resolved, locale: this.#locale + (/-u-.*/.exec(resolved.locale)?.[0] ?? "") };
    }
  }
  return Object.defineProperty(Format, "name", { value: name });
}

export const DisplayNames = withData("DisplayNames", PortableDisplayNames);
export const ListFormat = withData("ListFormat", PortableListFormat);
export const NumberFormat = callable(withData("NumberFormat", PortableNumberFormat));
export const PluralRules = withData("PluralRules", PortablePluralRules);
export const RelativeTimeFormat = withData("RelativeTimeFormat", PortableRelativeTimeFormat);

// These classes use each other, and do not see a property that is still a getter.
Object.assign(Intl, { ListFormat, NumberFormat, PluralRules });

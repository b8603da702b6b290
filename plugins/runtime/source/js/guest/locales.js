// `Intl`, and the methods that depend on a locale. Their code and data are in the packages' layer, and are
// loaded at first use. The engine's own methods would ignore their arguments.

import { define, defineLazily } from "./define.js";
import { memoize } from "./memoize.js";
import { loader } from "./modules.js";
import { shapes } from "./namespaces.js";
import { complete } from "./shapes.js";

const MODULES = {
  Collator: "intl/collator",
  DateTimeFormat: "intl/dates",
  DisplayNames: "intl/formats",
  ListFormat: "intl/formats",
  Locale: "intl/tags",
  NumberFormat: "intl/formats",
  PluralRules: "intl/formats",
  RelativeTimeFormat: "intl/formats",
  Segmenter: "intl/segmenter",
  getCanonicalLocales: "intl/tags",
  supportedValuesOf: "intl/tags",
};
// In these languages, case mappings have exceptions.
const SPECIAL_CASING = /^(az|el|hy|lt|tr)\b/i;

const load = (name) => loader.feature(MODULES[name], "Intl");

const Intl = define({}, { [Symbol.toStringTag]: "Intl" });
for (const name in MODULES) defineLazily(Intl, name, () => load(name)[name]);
define(globalThis, { Intl: complete(Intl, shapes.Intl, (name) => `Intl.${name}`) });

// Constructing a formatter costs much more than using it.
function cached(name) {
  const create = memoize((json) => {
    const [locales, options] = JSON.parse(json);
    return new (load(name)[name])(locales ?? undefined, options ?? undefined);
  }, 64);

  return (locales, options) => {
    const hasNull = locales === null || options === null;
    const isPlain = typeof (locales ?? "") === "string" && Object.values(options ?? {}).every(isKeptByJson);
    return isPlain && !hasNull ? create(JSON.stringify([locales, options])) : new (load(name)[name])(locales, options);
  };
}

const isKeptByJson = (value) => value === undefined || Number.isFinite(value) || typeof value === "string" || typeof value === "boolean";
const numberFormat = cached("NumberFormat");
const collator = cached("Collator");

for (const { prototype } of [Number, BigInt]) {
  define(prototype, {
    toLocaleString(locales, options) {
      return numberFormat(locales, options).format(prototype.valueOf.call(this));
    },
  });
}

for (const { prototype } of [Array, Object.getPrototypeOf(Uint8Array)]) {
  define(prototype, {
    toLocaleString(locales, options) {
      return Array.from(this, (item) => item?.toLocaleString(locales, options) ?? "").join(",");
    },
  });
}

for (const [name, part] of Object.entries({ toLocaleString: "any", toLocaleDateString: "date", toLocaleTimeString: "time" })) {
  define(Date.prototype, {
    [name](locales, options) {
      const time = Date.prototype.getTime.call(this);
      return Number.isNaN(time) ? "Invalid Date" : load("DateTimeFormat").formatPart(part, time, locales, options);
    },
  });
}

function changeCase(text, method, locales) {
  const locale = String([locales ?? process.env.LC_ALL ?? process.env.LANG ?? ""].flat()[0]).replace("_", "-");
  return SPECIAL_CASING.test(locale) ? load("Collator").changeCase(text, method, locale) : text[method]();
}

let defaultCollator;

define(String.prototype, {
  localeCompare(other, locales, options) {
    const isDefault = locales === undefined && options === undefined;
    return (isDefault ? (defaultCollator ??= collator()) : collator(locales, options)).compare(this, other);
  },

  toLocaleLowerCase(locales) {
    return changeCase(String(this), "toLowerCase", locales);
  },

  toLocaleUpperCase(locales) {
    return changeCase(String(this), "toUpperCase", locales);
  },
});

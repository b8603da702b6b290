// `Intl.DateTimeFormat`, on the patterns of packaging/intl/dates.mjs.

import { callable, optionOf, readData, resolveLocale, supportedLocalesOf } from "intl/locales";
import { localZone, zoneNamed } from "intl/zones";

import { refusal, refuseOptions } from "../../guest/errors.js";
import { memoize } from "../../guest/memoize.js";
import { DATE_OPTIONS, keyOf, STYLE_OPTIONS, TIME_OPTIONS } from "./date-options.js";

const NAME = "DateTimeFormat";
const GENERIC_NAMES = ["shortGeneric", "longGeneric"];
const CHOICES = { ...DATE_OPTIONS, ...TIME_OPTIONS, ...STYLE_OPTIONS, timeZoneName: [...TIME_OPTIONS.timeZoneName, ...GENERIC_NAMES] };
const DATE_FIELDS = ["weekday", "year", "month", "day"];
const TIME_FIELDS = ["hour", "minute", "second", "fractionalSecondDigits"];
const DEFAULTS = { date: { year: "numeric", month: "numeric", day: "numeric" }, time: { hour: "numeric", minute: "numeric", second: "numeric" } };
const RESOLVED_ORDER = ["hourCycle", "hour12", ...Object.keys(DATE_OPTIONS), ...TIME_FIELDS, "timeZoneName", "dateStyle", "timeStyle"];

// A field's number, or the index of its text. `local` is a date whose fields in UTC are the local ones.
const FIELDS = {
  era: (local) => (local.getUTCFullYear() > 0 ? 1 : 0),
  year: (local) => (local.getUTCFullYear() > 0 ? local.getUTCFullYear() : 1 - local.getUTCFullYear()),
  month: (local) => local.getUTCMonth(),
  day: (local) => local.getUTCDate() - 1,
  weekday: (local) => local.getUTCDay(),
  dayPeriod: (local) => local.getUTCHours(),
  hour: (local) => local.getUTCHours(),
  minute: (local) => local.getUTCMinutes(),
  second: (local) => local.getUTCSeconds(),
  fractionalSecond: (local) => local.getUTCMilliseconds(),
};

const hasAny = (options, names) => names.some((name) => options[name] !== undefined);
const only = (options, names) => Object.fromEntries(names.filter((name) => options[name] !== undefined).map((name) => [name, options[name]]));

// `required` and `defaults` are those of CreateDateTimeFormat in ECMA-402.
function readOptions(given, required, defaults) {
  refuseOptions(`Intl.${NAME}`, given, ["dayPeriod"]);
  const options = {};
  for (const [name, values] of Object.entries(CHOICES)) {
    options[name] = name === "fractionalSecondDigits" ? optionOf(given, name, ["1", "2", "3"], NAME) : optionOf(given, name, values, NAME);
  }
  if (GENERIC_NAMES.includes(options.timeZoneName)) throw refusal(`the timeZoneName ${options.timeZoneName} of Intl.${NAME}`);

  if (options.dateStyle ?? options.timeStyle) {
    const field = [...DATE_FIELDS, ...TIME_FIELDS, "era", "timeZoneName"].find((name) => options[name]);
    if (field) throw new TypeError(`Can't set option ${field} when ${options.dateStyle ? "dateStyle" : "timeStyle"} is used`);

    const excess = { date: "timeStyle", time: "dateStyle" }[required];
    if (options[excess]) throw new TypeError(`Invalid option : ${excess}`);
    return options;
  }

  const isComplete = (required !== "time" && hasAny(options, DATE_FIELDS)) || (required !== "date" && hasAny(options, TIME_FIELDS));
  return isComplete ? options : Object.assign(options, defaults !== "time" && DEFAULTS.date, defaults !== "date" && DEFAULTS.time);
}

function joinStyleOf({ month, weekday }) {
  if (month === "long") return weekday ? "full" : "long";
  return month === "short" ? "medium" : "short";
}

// Returns the `parts` and the `resolved` options.
function patternOf(data, options, chosenCycle) {
  function find(wanted) {
    const [parts, resolved] = data.patterns[keyOf(wanted)] ?? [];
    return parts === undefined ? undefined : { parts: data.parts[parts], resolved: data.resolved[resolved] };
  }

  if (options.dateStyle ?? options.timeStyle) return find({ ...options, hourCycle: options.timeStyle && chosenCycle });

  const hourCycle = options.hour && (chosenCycle ?? data.cycles.undefined);
  const wanted = { ...options, hourCycle, fractionalSecondDigits: options.fractionalSecondDigits && 3 };
  const whole = find(wanted);
  if (whole) return whole;

  const { timeZoneName } = options;
  const zoneAlone = { parts: [{ type: "timeZoneName", style: timeZoneName }], resolved: { timeZoneName } };
  const date = find(only(wanted, Object.keys(DATE_OPTIONS)));
  const time = find(only(wanted, Object.keys(TIME_OPTIONS))) ?? zoneAlone;
  if (!date) throw refusal(`an era with these options of Intl.${NAME}`);

  const pieces = data.joins[joinStyleOf(options)].split(/(\{date\}|\{time\})/);
  const parts = pieces.flatMap((piece) => ({ "{date}": date.parts, "{time}": time.parts })[piece] ?? piece);
  return { parts, resolved: { ...date.resolved, ...time.resolved } };
}

let create;

class Format {
  static supportedLocalesOf = supportedLocalesOf;

  static {
    create = (locales, options, required, defaults) => new Format(locales, options, { required, defaults, key: create });
  }

  #locale;
  #key;
  #data;
  #zone;
  #pattern;
  #fractionDigits;
  #format;

  constructor(locales = undefined, given = {}, kind = undefined) {
    const { required = "any", defaults = "date" } = kind?.key === create ? kind : {};
    const { key, locale, extension, keywords } = resolveLocale(NAME, locales);
    this.#key = key;
    this.#locale = extension ? `${locale}-u-${extension}` : locale;
    this.#data = readData(`${key}/dates`);

    const { calendar = keywords.ca ?? this.#data.calendar, numberingSystem = keywords.nu ?? this.#data.numberingSystem } = given;
    if (calendar !== "gregory" || this.#data.calendar !== "gregory") throw refusal(`the calendar ${calendar} for the locale ${locale}`);
    if (numberingSystem !== this.#data.numberingSystem) throw refusal(`the numbering system ${numberingSystem} for dates in ${locale}`);

    this.#zone = given.timeZone === undefined ? localZone(process.env.TZ || "UTC") : zoneNamed(String(given.timeZone));
    const options = readOptions(given, required, defaults);
    const cycle = given.hour12 === undefined ? (options.hourCycle ?? keywords.hc) : this.#data.cycles[Boolean(given.hour12)];
    this.#pattern = patternOf(this.#data, options, cycle);
    this.#fractionDigits = this.#pattern.resolved.fractionalSecondDigits && Number(options.fractionalSecondDigits);
  }

  get [Symbol.toStringTag]() {
    return `Intl.${NAME}`;
  }

  get format() {
    return (this.#format ??= (date) => {
      const text = this.formatToParts(date).map(({ value }) => value).join("");
      return this.#data.keepsNarrowSpaces ? text : text.replaceAll("\u202f", " ");
    });
  }

  formatToParts(date = Date.now()) {
    const time = new Date(Number(date)).getTime();
    if (Number.isNaN(time)) throw new RangeError("Invalid time value");

    const local = new Date(time + this.#zone.offsetAt(time));
    const parts = [];
    for (const part of this.#pattern.parts) {
      if (typeof part !== "string") parts.push({ type: part.type, value: this.#textOf(part, time, local) });
      else if (parts.at(-1)?.type === "literal") parts.at(-1).value += part;
      else if (part) parts.push({ type: "literal", value: part });
    }
    return parts;
  }

  formatRange() {
    throw refusal(`formatRange of Intl.${NAME}`, "format the two dates separately");
  }

  formatRangeToParts() {
    this.formatRange();
  }

  resolvedOptions() {
    const { calendar, numberingSystem } = this.#data;
    const fields = only({ ...this.#pattern.resolved, fractionalSecondDigits: this.#fractionDigits }, RESOLVED_ORDER);
    return { locale: this.#locale, calendar, numberingSystem, timeZone: this.#zone.name, ...fields };
  }

  #textOf({ type, table, width, style }, time, local) {
    if (type === "timeZoneName") return this.#zone.nameAt(time, this.#key, style);

    const value = FIELDS[type](local);
    if (table !== undefined) return this.#data.tables[table][value];

    let text = String(value).padStart(width, "0");
    if (type === "year") text = width === 2 ? text.slice(-2) : String(value);
    if (type === "fractionalSecond") text = text.slice(0, this.#fractionDigits);
    return this.#data.numberingSystem === "latn" ? text : text.replace(/\d/g, (digit) => this.#data.digits[digit]);
  }
}

export const DateTimeFormat = callable(Object.defineProperty(Format, "name", { value: NAME }));

const createFor = (part, locales, options) => create(locales, options, part, part === "any" ? "all" : part);
const plainFormat = memoize((part, key) => createFor(part, key.split(" ")[0] || undefined));

/** Does the work of `toLocaleString`, whose `part` is `any`, and of its siblings for a `date` and a `time`. */
export function formatPart(part, time, locales, options) {
  const isPlain = options === undefined && (locales === undefined || /^[\w-]+$/.test(locales));
  return (isPlain ? plainFormat(part, `${locales ?? ""} ${process.env.TZ}`) : createFor(part, locales, options)).format(time);
}

// Finds the pattern that ICU chooses in a locale for each combination of options, by formatting samples.
//
// A pattern has its `resolved` options and its `parts`. A part is a literal, or a `type` of field with a
// `width` in digits, or with the index of its texts in `tables`. ICU chooses the date's and the time's
// pattern separately and then joins them, so there are thousands of combinations and not millions.

import { DATE_OPTIONS, keyOf, STYLE_OPTIONS, TIME_OPTIONS } from "../../modules/intl/date-options.js";

// Between them, these show each field's padding, and which of its forms a name has.
const SAMPLES = [Date.UTC(2001, 1, 3, 0, 5, 6), Date.UTC(2001, 8, 5, 13, 5, 6), Date.UTC(2001, 2, 6, 4, 5, 6)];
const times = (length, timeOf) => Array.from({ length }, (_, at) => timeOf(at));
const HOURS = times(24, (hour) => Date.UTC(2001, 0, 1, hour, 30));
// The times at which a field has each of its values, in the order of modules/intl/dates.js.
const VALUES = {
  era: [Date.UTC(-5, 0), Date.UTC(2001, 0)],
  month: times(12, (month) => Date.UTC(2001, month)),
  day: times(31, (day) => Date.UTC(2001, 0, day + 1)),
  weekday: times(7, (day) => Date.UTC(2001, 0, day + 7)),
  hour: HOURS,
  dayPeriod: HOURS,
};
// One date for each of the four patterns that join a date and a time.
const JOINED = { full: { weekday: "long", month: "long" }, long: { month: "long" }, medium: { month: "short" }, short: { month: "numeric" } };

function combinations(choices) {
  const extend = (all, [name, values]) => all.flatMap((options) => [options, ...values.map((value) => ({ ...options, [name]: value }))]);
  return Object.entries(choices).reduce(extend, [{}]);
}

// Gives equal values the same index in a list.
function interning(list) {
  const indexes = new Map();
  return (key, create) => {
    if (!indexes.has(key)) indexes.set(key, list.push(create()) - 1);
    return indexes.get(key);
  };
}

function wantedOptions() {
  const hasTime = ({ hour, minute, second, fractionalSecondDigits }) => hour ?? minute ?? second ?? fractionalSecondDigits;
  const clocks = combinations(TIME_OPTIONS).filter((options) => hasTime(options) && Boolean(options.hour) === Boolean(options.hourCycle));
  const plainClocks = clocks.filter(({ timeZoneName, fractionalSecondDigits }) => !timeZoneName && !fractionalSecondDigits);

  return [
    ...combinations(DATE_OPTIONS).filter(({ weekday, year, month, day }) => weekday ?? year ?? month ?? day),
    ...clocks,
    // A weekday and a time may have a pattern together.
    ...DATE_OPTIONS.weekday.flatMap((weekday) => plainClocks.map((options) => ({ ...options, weekday }))),
    ...combinations(STYLE_OPTIONS).filter(({ dateStyle, timeStyle, hourCycle }) => timeStyle ?? (dateStyle && !hourCycle)),
  ];
}

export function datePatternsOf(locale) {
  const formatOf = (options) => new Intl.DateTimeFormat(locale, { ...options, timeZone: "UTC" });
  const textOf = (options) => formatOf(options).formatToParts(SAMPLES[1]).map(({ value }) => value).join("");
  const { calendar, numberingSystem } = formatOf({}).resolvedOptions();
  if (calendar !== "gregory") return { calendar };

  const data = { calendar, numberingSystem, tables: [], parts: [], resolved: [], patterns: {}, joins: {} };
  const [internTable, internParts, internResolved] = [data.tables, data.parts, data.resolved].map(interning);

  for (const options of wantedOptions()) {
    const format = formatOf(options);
    // V8 does not know the year of a week, which some patterns of de-CH have, and aborts in `formatToParts`.
    if (options.year && !format.resolvedOptions().year) continue;

    const sampled = SAMPLES.map((time) => format.formatToParts(time));
    const parts = sampled[0].map(({ type, value }, at) => {
      if (type === "literal") return value;
      if (type === "timeZoneName") return { type, style: options.timeZoneName ?? (options.timeStyle === "full" ? "long" : "short") };
      if (!VALUES[type]) return { type, width: [...value].length };

      // Two forms of a name may differ in only one month, so the samples do not tell them apart.
      const textsAt = (moments) => moments.map((time) => format.formatToParts(time)[at].value);
      const known = type === "month" ? textsAt(VALUES.month) : sampled.map((one) => one[at].value);
      return { type, table: internTable([type, options[type], ...known].join("|"), () => textsAt(VALUES[type])) };
    });

    const resolved = Object.entries(format.resolvedOptions()).filter(([name]) => !/^(locale|calendar|numberingSystem|timeZone)$/.test(name));
    data.patterns[keyOf(options)] = [internParts(JSON.stringify(parts), () => parts), internResolved(String(resolved), () => Object.fromEntries(resolved))];
  }

  const clock = { hour: "numeric", minute: "numeric", second: "numeric" };
  for (const [style, month] of Object.entries(JOINED)) {
    const day = { ...month, year: "numeric", day: "numeric" };
    data.joins[style] = textOf({ ...day, ...clock }).replace(textOf(day), "{date}").replace(textOf(clock), "{time}");
  }

  const cycleOf = (hour12) => formatOf({ hour: "numeric", hour12 }).resolvedOptions().hourCycle;
  const digits = times(10, (digit) => new Intl.NumberFormat(locale, { numberingSystem }).format(digit));
  // V8 replaces narrow spaces in a whole text, but not in its parts.
  const keepsNarrowSpaces = new Intl.DateTimeFormat("en", clock).format(0).includes("\u202f");
  return { ...data, digits, keepsNarrowSpaces, cycles: { undefined: cycleOf(), true: cycleOf(true), false: cycleOf(false) } };
}

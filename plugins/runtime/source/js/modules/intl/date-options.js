// The options for which packaging/intl/dates.mjs finds patterns, and the key under which dates.js finds one.

const NAMES = ["narrow", "short", "long"];
const NUMBERS = ["numeric", "2-digit"];
const STYLES = ["full", "long", "medium", "short"];
const CYCLES = ["h11", "h12", "h23", "h24"];

export const DATE_OPTIONS = { weekday: NAMES, era: NAMES, year: NUMBERS, month: [...NUMBERS, ...NAMES], day: NUMBERS };
export const TIME_OPTIONS = {
  hour: NUMBERS,
  minute: NUMBERS,
  second: NUMBERS,
  // Fewer digits have the same pattern.
  fractionalSecondDigits: [3],
  timeZoneName: ["short", "long", "shortOffset", "longOffset"],
  hourCycle: CYCLES,
};
export const STYLE_OPTIONS = { dateStyle: STYLES, timeStyle: STYLES, hourCycle: CYCLES };

const ALL = Object.entries({ ...DATE_OPTIONS, ...TIME_OPTIONS, ...STYLE_OPTIONS });

export const keyOf = (options) => ALL.reduce((key, [name, values]) => key * (values.length + 1) + values.indexOf(options[name]) + 1, 0);

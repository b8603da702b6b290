// Time zones. packaging/intl/zones.mjs describes their data.

import { readData, resolveLocale } from "intl/locales";

import { refusal } from "../../guest/errors.js";
import { memoize } from "../../guest/memoize.js";

const DAY = 86_400_000;

// Returns the same moment in an earlier year that has the same calendar.
function inEquivalentYear(time, until) {
  const year = new Date(time).getUTCFullYear();
  const calendarOf = (one) => [0, 2].map((month) => new Date(Date.UTC(one, month)).getUTCDay()).join();

  let equivalent = new Date(until).getUTCFullYear() - 1;
  while (calendarOf(equivalent) !== calendarOf(2000 + (year % 400))) equivalent--;
  return time - Date.UTC(year) + Date.UTC(equivalent);
}

// V8 names a time that 31 bits of seconds cannot hold after one with the same calendar, from 2008 to 2035.
function withinUnixTime(time) {
  if (time >= 0 && time < 2 ** 31 * 1000) return time;

  const year = 2000 + (new Date(time).getUTCFullYear() % 400);
  const isLeap = new Date(Date.UTC(year, 1, 29)).getUTCMonth() === 1;
  // 12 years move a calendar by one weekday. 2012 and 2023 begin on a Sunday.
  const weekday = new Date(Date.UTC(year)).getUTCDay();
  return new Date(time).setUTCFullYear(2008 + (((isLeap ? 4 : 15) + 12 * weekday) % 28));
}

class Zone {
  #data;

  constructor(name) {
    this.name = name;
    this.#data = readData(`zones/${name}`);
  }

  /** What the local time is ahead of UTC, in milliseconds. */
  offsetAt(time) {
    return Number.isNaN(time) ? NaN : this.#data.kinds[this.#kindAt(time)].offset;
  }

  /** The time at which the local clock shows `local`. If it never does or does twice, the earlier offset counts. */
  timeOf(local) {
    const before = this.offsetAt(local - DAY);
    const after = this.offsetAt(local + DAY);
    const isOnlyAfter = this.offsetAt(local - before) !== before && this.offsetAt(local - after) === after;
    return local - (isOnlyAfter ? after : before);
  }

  /** `key` is that of a locale, and `style` is `inText` or a value of the option `timeZoneName`. */
  nameAt(time, key, style) {
    const { zones, offsets } = readData(`${key}/zones`);
    const name = zones[this.name][style]?.[this.#kindAt(time)] ?? offsets[this.offsetAt(time)]?.[style];
    if (name === undefined) throw refusal(`the ${style} name of ${this.name} at this time`);
    return name;
  }

  /** The name in a date's `toString`. */
  longNameAt(time) {
    return this.nameAt(withinUnixTime(time), resolveLocale("DateTimeFormat").key, "inText");
  }

  #kindAt(given) {
    const { starts, periods, until } = this.#data;
    const time = given < until || Math.abs(given) > 8.64e15 ? given : inEquivalentYear(given, until);

    let low = 0;
    let high = starts.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (starts[middle] <= time) low = middle + 1;
      else high = middle;
    }
    return periods[low];
  }
}

const isKnown = (name) => Object.hasOwn(readData("zones"), name.toLowerCase());

export const zoneNamed = memoize((name) => {
  if (/^[+-]\d/.test(name)) throw refusal(`an offset such as ${name} as a time zone`, "name a zone, such as Asia/Kolkata");
  if (!isKnown(name)) throw new RangeError(`Invalid time zone specified: ${name}`);
  return new Zone(readData("zones")[name.toLowerCase()]);
});

/** The zone that the variable `TZ` names. */
export const localZone = memoize((variable) => {
  const name = variable.replace(/^:/, "");
  if (!isKnown(name)) throw refusal(`the time zone ${variable} of the variable TZ`, "name a zone, such as Europe/Berlin");
  return zoneNamed(name);
});

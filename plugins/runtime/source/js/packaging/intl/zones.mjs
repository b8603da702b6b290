// Finds the history of each time zone, and its names in a locale.
//
// A zone has `kinds` of local time, each an `offset` in milliseconds with a `sample` time at which it
// holds. Period N begins at `starts[N - 1]` and is of the kind `periods[N]`. After `until`, the years repeat.

import { createRequire } from "node:module";

const DAY = 86_400_000;
// No zone has changed before this time. No period since 1900 has been shorter than the step.
const FIRST = Date.UTC(1830, 0);
const BUSY_SINCE = Date.UTC(1900, 0);
const STEP = 6 * DAY;
// The zones that follow Ramadan have been listed until 2087. 28 more years have every kind of year.
const STEADY_SINCE = Date.UTC(2040, 0);
const LAST = Date.UTC(2130, 0);
const UNIX_END = 2 ** 31 * 1000;
const QUARTER_HOUR = 900_000;

/** Maps each name of a zone, in lower case, to the one that Node.js prefers. */
export function zoneAliases() {
  const listed = Object.values(createRequire(import.meta.url)("cldr-bcp47/bcp47/timezone.json").keyword.u.tz);
  const names = [...Intl.supportedValuesOf("timeZone"), ...listed.flatMap((entry) => entry._alias?.split(" ") ?? [])];

  const aliases = {};
  for (const timeZone of new Set(names)) {
    try {
      aliases[timeZone.toLowerCase()] = new Intl.DateTimeFormat("en", { timeZone }).resolvedOptions().timeZone;
    } catch {
      // This Node.js does not know the name, so neither does the sandbox.
    }
  }
  return aliases;
}

function namer(locale, timeZone, timeZoneName) {
  const format = new Intl.DateTimeFormat(locale, { timeZone, timeZoneName, year: "numeric" });
  return (time) => format.formatToParts(time).find(({ type }) => type === "timeZoneName").value;
}

// The first second after `low` at which `read` gives another answer. It does so at `high`.
function findChange(read, low, high) {
  const before = read(low);
  while (high - low > 1000) {
    const middle = low + Math.floor((high - low) / 2000) * 1000;
    if (read(middle) === before) low = middle;
    else high = middle;
  }
  return high;
}

const date = new Date();

function offsetAt(time) {
  date.setTime(time);
  return Date.UTC(date.getFullYear(), date.getMonth(), date.getDate(), date.getHours(), date.getMinutes(), date.getSeconds()) - time;
}

// The name that `toString` gives, for the process's zone and locale. V8 has only two for each zone.
function nameInText(time) {
  date.setTime(time);
  return /\((.*)\)$/.exec(date.toTimeString())[1];
}

function offsetChanges() {
  const changes = [];
  let time = FIRST;
  let offset = offsetAt(time);
  while (time < LAST && (time < STEADY_SINCE || time - changes.at(-1) < 400 * DAY)) {
    const later = time + (time < BUSY_SINCE ? 10 * STEP : STEP);
    if (offsetAt(later) === offset) {
      time = later;
      continue;
    }

    time = findChange(offsetAt, time, later);
    offset = offsetAt(time);
    changes.push(time);
  }
  return changes;
}

export function zoneOf(name) {
  process.env.TZ = name;
  const longNameAt = namer("en", name, "long");
  const nameAt = (time) => (time >= 0 && time < UNIX_END ? `${longNameAt(time)} ${nameInText(time)}` : longNameAt(time));
  const changes = offsetChanges();

  // A zone can also change its name alone. ICU's names begin in 1970.
  const bounds = [...new Set([FIRST, 0, UNIX_END, ...changes, LAST])].sort((one, other) => one - other);
  for (let at = bounds.indexOf(0); at < bounds.length - 1; at++) {
    const first = nameAt(bounds[at]);
    // A name can return within one period, as in Indiana.
    const middle = Math.floor((bounds[at] + bounds[at + 1]) / 2000) * 1000;
    const other = [middle, bounds[at + 1] - 1000].find((time) => nameAt(time) !== first);
    if (other !== undefined) bounds.splice(at + 1, 0, findChange(nameAt, bounds[at], other));
  }

  const kinds = new Map();
  const periods = bounds.slice(0, -1).map((sample) => {
    const key = [offsetAt(sample), nameAt(sample), sample < 0].join();
    if (!kinds.has(key)) kinds.set(key, { index: kinds.size, offset: offsetAt(sample), sample });
    return kinds.get(key).index;
  });
  return { starts: bounds.slice(1, -1), periods, kinds: Array.from(kinds.values(), ({ offset, sample }) => ({ offset, sample })), until: LAST };
}

/** For each zone, three names of each kind. For the usual offsets, their two names. `locale` must be the process's. */
export function zoneNamesOf(locale, zones) {
  const names = { zones: {}, offsets: {} };
  for (const [name, { kinds }] of zones) {
    const namesIn = (style) => kinds.map(({ sample }) => sample).map(namer(locale, name, style));
    process.env.TZ = name;
    names.zones[name] = { short: namesIn("short"), long: namesIn("long"), inText: kinds.map(({ sample }) => nameInText(sample)) };

    for (const { offset, sample } of kinds.filter((kind) => kind.offset % QUARTER_HOUR === 0)) {
      names.offsets[offset] ??= { shortOffset: namer(locale, name, "shortOffset")(sample), longOffset: namer(locale, name, "longOffset")(sample) };
    }
  }
  return names;
}

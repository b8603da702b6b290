// Makes the local time of a `Date` follow the variable `TZ`. The engine knows only UTC.

import { define } from "./define.js";
import { loader } from "./modules.js";

const UTC_NAMES = [undefined, "", "UTC", "Etc/UTC"];
const FIELDS = ["FullYear", "Month", "Date", "Hours", "Minutes", "Seconds", "Milliseconds"];
// Text that names its zone, and a date in ISO 8601 without a time, do not depend on `TZ`.
const ABSOLUTE = /(?<![a-z])(z|utc?|gmt|[ecmp][sd]t)(?![a-z])|\d:\d\d(:\d\d)?(\.\d+)?\s*([ap]m\s*)?[+-]\d|^([+-]\d\d)?\d{4}(-\d\d){0,2}$/i;
const MONTH = "(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*";
// The forms that V8 accepts and this engine does not, each with an equivalent that it does.
const V8_FORMS = [
  [/^\d{4}-\d\d-\d\dt[\d:.+-]+z?$/i, (text) => text.toUpperCase()],
  [new RegExp(`^(${MONTH})[ ,./-]+(\\d{4})$`, "i"), "$1 1 $2"],
  [new RegExp(`^(\\d{4})[ ,./-]+(${MONTH})$`, "i"), "$2 1 $1"],
  [new RegExp(`^(${MONTH})[ ,./-]+([0-2]?\\d|3[01])$`, "i"), "$1 $2 2001"],
  [new RegExp(`^([0-2]?\\d|3[01])[ ,./-]+(${MONTH})$`, "i"), "$2 $1 2001"],
  [/^(\d{4})[ ./-](\d\d?)$/, "$2/1/$1"],
  [/^(\d\d?)[ ./-](\d\d?)$/, "$1/$2/2001"],
];

const EngineDate = Date;
const { prototype } = EngineDate;
const engine = Object.fromEntries(Object.getOwnPropertyNames(prototype).map((name) => [name, prototype[name]]));

// modules/intl/zones.js describes a zone.
function localZone() {
  const name = process.env.TZ;
  return UTC_NAMES.includes(name) ? undefined : loader.feature("intl/zones", "TZ").localZone(name);
}

// Returns a date whose fields in UTC are the local ones of `date`.
function shifted(date, zone) {
  const time = engine.getTime.call(date);
  return new EngineDate(time + zone.offsetAt(time));
}

function parse(given) {
  const text = String(given);
  let time = EngineDate.parse(text);
  if (Number.isNaN(time)) {
    const form = V8_FORMS.find(([pattern]) => pattern.test(text.trim()));
    if (form) time = EngineDate.parse(text.trim().replace(...form));
  }

  const zone = localZone();
  return zone && !ABSOLUTE.test(text.replace(/\(.*\)/, "")) ? zone.timeOf(time) : time;
}

function timeOf(args) {
  if (args.length === 1) return typeof args[0] === "string" ? parse(args[0]) : args[0];

  const local = EngineDate.UTC(...args);
  return localZone()?.timeOf(local) ?? local;
}

function ZonedDate(...args) {
  if (!new.target) return new EngineDate().toString();

  const time = args.length === 0 ? EngineDate.now() : timeOf(args);
  return new.target === ZonedDate ? new EngineDate(time) : Reflect.construct(EngineDate, [time], new.target);
}

define(ZonedDate, { name: "Date", length: 7, now: EngineDate.now, UTC: EngineDate.UTC, parse });
ZonedDate.prototype = prototype;
define(prototype, { constructor: ZonedDate });
define(globalThis, { Date: ZonedDate });

for (const name of [...FIELDS, "Day", "Year"].map((field) => `get${field}`).concat("toDateString")) {
  define(prototype, {
    [name]() {
      const zone = localZone();
      return engine[name].call(zone ? shifted(this, zone) : this);
    },
  });
}

for (const name of [...FIELDS, "Year"].map((field) => `set${field}`)) {
  define(prototype, {
    [name](...args) {
      const zone = localZone();
      if (!zone) return engine[name].apply(this, args);
      return engine.setTime.call(this, zone.timeOf(engine[name].apply(shifted(this, zone), args)));
    },
  });
}

define(prototype, {
  getTimezoneOffset() {
    const zone = localZone();
    if (!zone) return engine.getTimezoneOffset.call(this);
    return 0 - Math.trunc(zone.offsetAt(engine.getTime.call(this)) / 60_000);
  },

  toTimeString() {
    const time = engine.getTime.call(this);
    if (Number.isNaN(time)) return "Invalid Date";

    const zone = localZone();
    const clock = engine.toTimeString.call(zone ? shifted(this, zone) : this).slice(0, 8);
    const minutes = Math.abs(this.getTimezoneOffset());
    const offset = String(Math.floor(minutes / 60) * 100 + (minutes % 60)).padStart(4, "0");
    const sign = this.getTimezoneOffset() > 0 ? "-" : "+";
    return `${clock} GMT${sign}${offset} (${zone?.longNameAt(time) ?? "Coordinated Universal Time"})`;
  },

  toString() {
    if (Number.isNaN(engine.getTime.call(this))) return "Invalid Date";
    return `${prototype.toDateString.call(this)} ${prototype.toTimeString.call(this)}`;
  },
});

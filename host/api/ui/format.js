// Formats numbers, times and payloads. The API gives times in microseconds since the Unix epoch.

/** Stands in for a missing value. */
export const NONE = "–";

const exact = new Intl.NumberFormat("en");
const rounded = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const calendar = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

export const count = (value) => (value == null ? NONE : exact.format(value));
export const compact = (value) => (value == null ? NONE : rounded.format(value));
export const percent = (share) =>
  Number.isFinite(share) ? `${Number((share * 100).toFixed(2))}%` : NONE;
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const date = (time) => calendar.format(time / 1000);
export const sum = (values) => values.reduce((total, value) => total + value, 0);
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
/** The summary of a failure. A worker's stack trace follows on further lines. */
export const firstLine = (reason) => reason.split("\n", 1)[0];

const UNITS = [
  [86_400e6, "d"],
  [3600e6, "h"],
  [60e6, "min"],
  [1e6, "s"],
  [1e3, "ms"],
];

export function duration(micros) {
  if (micros == null) return NONE;
  if (micros <= 0) return "0 ms";
  const [size, unit] = UNITS.find(([size]) => micros >= size) ?? [1, "µs"];
  const value = micros / size;
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${unit}`;
}

export function relative(time) {
  const seconds = Math.trunc(Date.now() / 1e3 - time / 1e6);
  if (seconds === 0) return "just now";
  return seconds > 0 ? `${duration(seconds * 1e6)} ago` : `in ${duration(-seconds * 1e6)}`;
}

/** The text of an input, a result or a decided value. */
export function payload(value) {
  if (value.blob) return `blob ${value.blob} (${plural(value.size, "byte")})`;
  return value.base64 ? `base64: ${value.base64}` : value.text || "(empty)";
}

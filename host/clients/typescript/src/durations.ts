/** The command line's spellings of a duration, such as `500ms`, `1.5 s` or `1h30m`. */

const SECOND = 1_000_000_000n;

// In nanoseconds. A month has 30.44 days, and a year 365.25.
const UNITS: [RegExp, bigint][] = [
  [/^(ns|nsec|nanos|nanoseconds?)$/i, 1n],
  [/^([u\u00b5\u03bc]s|usec|micros|microseconds?)$/i, 1_000n],
  [/^(ms|msecs?|millis|milliseconds?)$/i, 1_000_000n],
  [/^(s|secs?|seconds?)$/i, SECOND],
  [/^(m|mins?|minutes?)$/i, 60n * SECOND],
  [/^(h|hrs?|hours?)$/i, 3_600n * SECOND],
  [/^(d|days?)$/i, 86_400n * SECOND],
  [/^(w|wks?|weeks?)$/i, 604_800n * SECOND],
  [/^months?$/i, 2_630_016n * SECOND],
  [/^(y|yrs?|years?)$/i, 31_557_600n * SECOND],
];

/** Returns milliseconds, or `undefined` unless the text is a sum of numbers with distinct units. */
export function parseDuration(text: string): number | undefined {
  let rest = text.trim().replace(/^\+/, "");
  const seen = new Set<bigint>();
  let nanos = 0n;

  do {
    const [term = "", number = "", unit = ""] = /^([\d_.]+)\s*(\p{L}+)\s*/u.exec(rest) ?? [];
    const [whole, fraction = "", ...others] = number.replaceAll("_", "").split(".");
    if (!(whole || fraction) || others.length > 0) return undefined;

    // `M` could mean minutes or months.
    const factor = UNITS.find(([names]) => names.test(unit))?.[1];
    if (!factor || unit === "M" || seen.has(factor)) return undefined;

    seen.add(factor);
    nanos += (BigInt(whole + fraction) * factor) / 10n ** BigInt(fraction.length);
    rest = rest.slice(term.length);
  } while (rest);

  return Number(nanos / 1_000_000n) + Number(nanos % 1_000_000n) / 1e6;
}

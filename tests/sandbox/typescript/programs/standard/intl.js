const LOCALES = ["en-US", "en-GB", "de-DE", "fr-FR", "es-ES", "pt-BR", "ja-JP", "en-IN"];
const ZONES = ["UTC", "Europe/Berlin", "Asia/Tokyo", "Asia/Kolkata", "America/Los_Angeles"];
const LATE_EVENING = new Date("2027-01-04T23:30:00Z");

/** Versions of ICU differ in their kinds of spaces. */
const plain = (text) => text.replace(/\s/g, " ");

export function dates({ see, fails, sample }) {
  see(() => LATE_EVENING.toLocaleDateString("en-GB", { timeZone: "Europe/Berlin" }));
  sample(
    (random) => [random.date(), random.pick(LOCALES), random.pick(ZONES)],
    (date, locale, timeZone) => [
      plain(date.toLocaleString(locale, { timeZone })),
      plain(date.toLocaleDateString(locale, { timeZone, dateStyle: "long" })),
      plain(date.toLocaleTimeString(locale, { timeZone, hour: "2-digit", minute: "2-digit" })),
    ],
  );
  see(() => {
    const options = { timeZone: "Asia/Tokyo", weekday: "long", month: "short", day: "numeric" };
    return new Intl.DateTimeFormat("en-US", options).formatToParts(LATE_EVENING);
  });
  see(() => plain(LATE_EVENING.toLocaleString("en-US", { timeZoneName: "short" })));
  fails(() => LATE_EVENING.toLocaleString("en-US", { timeZone: "Mars/Olympus" }));
}

/** The variable TZ names New York. */
export function localZone({ see, sample }) {
  see(() => Intl.DateTimeFormat().resolvedOptions().timeZone);
  see(() => [String(LATE_EVENING), plain(LATE_EVENING.toLocaleString())]);
  see(() => [
    new Date(2026, 2, 8, 2, 30),
    new Date(2026, 10, 1, 1, 30),
    new Date("2027-01-04T12:00"),
  ]);
  see(() => [Date.parse("2027-01-04"), Date.parse("Jan 4 2027 10:00"), Date.parse("nonsense")]);
  sample(
    (random) => [random.date()],
    (date) => [
      date.getHours(),
      date.getDay(),
      date.getTimezoneOffset(),
      date.toDateString(),
      date.setHours(0),
    ],
  );
}

export function zoneInText({ see }) {
  const { TZ } = process.env;
  const times = ["1950-01-15", "1969-01-15", "1995-07-01", "2026-03-01", "2026-07-01", "2050-07-01"];

  for (const zone of ["Africa/Casablanca", "Africa/Cairo", "America/Cancun", "Europe/Dublin"]) {
    process.env.TZ = zone;
    see(() => times.map((time) => new Date(time).toTimeString()));
  }
  process.env.TZ = TZ;
}

export function numbers({ see, sample }) {
  const styles = [
    {},
    { style: "currency", currency: "EUR" },
    { style: "currency", currency: "JPY" },
    { style: "percent" },
    { maximumFractionDigits: 1 },
    { notation: "compact" },
  ];
  sample(
    (random) => [random.integer(-1e9, 1e9) / 1000, random.pick(LOCALES), random.pick(styles)],
    (number, locale, options) => plain(number.toLocaleString(locale, options)),
  );
  see(() => [
    (1234567.891).toLocaleString(),
    (10n ** 20n).toLocaleString("de-DE"),
    [1000, 2].toLocaleString(),
  ]);
  see(() =>
    new Intl.NumberFormat("en-US", { style: "unit", unit: "kilometer" }).formatToParts(1234.5),
  );
}

export function sorting({ see, sample }) {
  const letters = [..."aAäÄbBeéEzZöß12 -"];
  sample(
    (random) => [Array.from({ length: 6 }, () => random.text(letters).slice(0, 4))],
    (words) => words.sort((left, right) => left.localeCompare(right)),
  );
  see(() => ["de", "sv"].map((locale) => ["z", "ä", "a"].sort(new Intl.Collator(locale).compare)));
  see(() => ["a10", "a2", "A1"].sort(new Intl.Collator("en", { numeric: true }).compare));
  see(() => ["base", "accent"].map((sensitivity) => "a".localeCompare("Á", "en", { sensitivity })));
  see(() => ["i".toLocaleUpperCase("tr"), "I".toLocaleLowerCase("tr"), "ß".toLocaleUpperCase()]);
}

export function phrases({ see }) {
  for (const locale of ["en-US", "de-DE", "fr-FR"]) {
    see(() => new Intl.RelativeTimeFormat(locale, { numeric: "auto" }).format(-1, "day"));
    see(() => new Intl.ListFormat(locale).format(["a", "b", "c"]));
    see(() => [0, 1, 2].map((count) => new Intl.PluralRules(locale).select(count)));
    see(() => new Intl.DisplayNames(locale, { type: "region" }).of("JP"));
  }
  see(() => [Intl.getCanonicalLocales("EN-us"), new Intl.Locale("de-AT").region]);
  see(() => Array.from(new Intl.Segmenter().segment("e\u0301👩‍👩‍👧🇩🇪"), (it) => it.segment));
}

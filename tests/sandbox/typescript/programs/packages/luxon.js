import { DateTime, Duration } from "luxon";

export function job({ see, sample }) {
  const moment = DateTime.fromISO("2027-01-04T23:30:00Z");

  see(() => [moment.zoneName, moment.toISO(), moment.setZone("Mars/Olympus").isValid]);
  see(() => moment.setZone("Europe/Berlin").setLocale("de").toLocaleString(DateTime.DATE_HUGE));
  see(() => [
    Duration.fromObject({ hours: 2, minutes: 1 }).toHuman(),
    moment.toRelative({ base: moment.plus({ days: 3 }) }),
  ]);
  sample(
    (random) => [random.date(), random.pick(["Asia/Tokyo", "Europe/Berlin", "America/Sao_Paulo"])],
    (date, zone) =>
      DateTime.fromJSDate(date, { zone }).plus({ months: 5 }).toFormat("ccc d LLL yyyy HH:mm ZZ"),
  );
}

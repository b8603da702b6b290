import dayjs from "dayjs";
import timezone from "dayjs/plugin/timezone.js";
import utc from "dayjs/plugin/utc.js";

dayjs.extend(utc);
dayjs.extend(timezone);

export function job({ see, sample }) {
  see(() => dayjs.tz("2026-07-04 12:00", "Europe/Berlin").toISOString());
  sample(
    (random) => [random.date()],
    (date) => [
      dayjs(date).add(1, "month").startOf("week").format(),
      dayjs(date).tz("Asia/Tokyo").format(),
    ],
  );
}

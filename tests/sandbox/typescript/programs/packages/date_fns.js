import { addMonths, differenceInCalendarDays, format, formatDistance, parseISO } from "date-fns";
import { de } from "date-fns/locale/de";

export function job({ see, sample }) {
  see(() => parseISO("2026-07-04T12:00"));
  sample(
    (random) => [random.date(), random.date()],
    (first, second) => [
      format(addMonths(first, 5), "PPPP HH:mm xxx", { locale: de }),
      differenceInCalendarDays(first, second),
      formatDistance(first, second),
    ],
  );
}

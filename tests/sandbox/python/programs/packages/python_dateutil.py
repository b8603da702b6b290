from dateutil import parser, relativedelta, rrule, tz

from programs.observe import Given, Values


def job(given: Given) -> Values:
    moment = parser.parse("4 Jan 2027 11:30pm +00:00")
    for zone in (tz.gettz("Asia/Tokyo"), tz.gettz("Europe/Berlin"), tz.tzlocal()):
        yield moment.astimezone(zone).isoformat()

    yield (moment + relativedelta.relativedelta(months=1, day=31)).isoformat()
    yield [
        it.isoformat() for it in rrule.rrulestr("FREQ=MONTHLY;BYDAY=-1FR;COUNT=3", dtstart=moment)
    ]

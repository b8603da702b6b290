import io

import pandas as pd

from programs.observe import Given, Values

ORDERS = "day,city,amount\n2027-01-04,Paris,3\n2027-01-05,Köln,4.5\n2027-02-01,Paris,\n"


def job(given: Given) -> Values:
    orders = pd.read_csv(io.StringIO(ORDERS), parse_dates=["day"])
    yield orders.groupby("city")["amount"].sum().to_dict()

    countries = pd.DataFrame({"city": ["Paris", "Köln"], "country": ["FR", "DE"]})
    yield orders.merge(countries).sort_values("day").to_json(orient="records", date_format="iso")
    yield str(orders["day"].dt.tz_localize("Asia/Tokyo").dt.tz_convert("UTC")[0])

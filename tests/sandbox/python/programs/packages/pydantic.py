from datetime import datetime
from decimal import Decimal

from pydantic import BaseModel, Field, HttpUrl, ValidationError, field_validator

from programs.observe import Given, Values


class Order(BaseModel):
    number: int = Field(gt=0)
    name: str = Field(pattern=r"^\w+$")
    price: Decimal
    placed: datetime
    link: HttpUrl

    @field_validator("name")
    @classmethod
    def capitalize(cls, name: str) -> str:
        return name.title()


def job(given: Given) -> Values:
    fields = {"price": "1.10", "placed": "2027-01-04T23:30+01:00", "link": "https://bücher.example"}
    order = Order(number=2**40, name="café", **fields)
    yield order.model_dump_json(), Order.model_validate_json(order.model_dump_json()) == order
    yield Order.model_json_schema()

    try:
        Order(number=0, name="a b", price="x")
    except ValidationError as error:
        yield error.errors(include_url=False)

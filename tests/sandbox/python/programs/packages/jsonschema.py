from jsonschema import Draft202012Validator

from programs.observe import Given, Values, attempt

SCHEMA = {
    "$defs": {"amount": {"type": "integer", "minimum": 1}},
    "properties": {"amount": {"$ref": "#/$defs/amount"}, "day": {"format": "date"}},
    "required": ["amount"],
}


def job(given: Given) -> Values:
    validator = Draft202012Validator(SCHEMA, format_checker=Draft202012Validator.FORMAT_CHECKER)
    for value in ({"amount": 3}, {"amount": 0, "day": "2027-02-30"}, {}):
        yield [(it.json_path, it.message) for it in validator.iter_errors(value)]
    yield attempt(Draft202012Validator.check_schema, {"type": 3})

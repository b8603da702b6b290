import jinja2

from programs.observe import Given, Values, attempt

TEMPLATES = {
    "base": "<h1>{% block title %}{% endblock %}</h1>",
    "page": "{% extends 'base' %}{% block title %}{{ texts | sort | join(', ') }}{% endblock %}",
}


def job(given: Given) -> Values:
    environment = jinja2.Environment(loader=jinja2.DictLoader(TEMPLATES), autoescape=True)
    yield environment.get_template("page").render(texts=given.texts())
    yield attempt(environment.from_string, "{% if %}")

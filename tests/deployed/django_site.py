"""A Django site whose view uses a module-level client, and then the database."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpRequest, HttpResponse
from django.urls import path

from quorate import Client

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    DEBUG_PROPAGATE_EXCEPTIONS=True,
)
client = Client(timeout=120)
client.put("site/started", "")


def view(_: HttpRequest, text: str) -> HttpResponse:
    reply = client.call("meet", text, timeout=120).text
    with connection.cursor() as cursor:
        cursor.execute("select upper(%s)", [reply])
        return HttpResponse(cursor.fetchone()[0])


urlpatterns = [path("<text>", view)]
application = get_wsgi_application()

"""A config for `gunicorn --preload`. Django needs gevent's patches before it is imported."""

from gevent import monkey

monkey.patch_all()

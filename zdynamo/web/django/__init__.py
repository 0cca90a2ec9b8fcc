"""The session engine and the cache backend for Django. See docs/guide/applications.md."""

from zdynamo.web.django.cache import Cache
from zdynamo.web.django.checks import install_checks
from zdynamo.web.django.sessions import SessionStore

__all__ = ["Cache", "SessionStore"]

install_checks()

"""The shop on Django. Every page of a visit also uses the cache. The pages for outages use at most one store."""

import random
import time
from importlib import import_module

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path

from fault_tests.browsing.sites.shop import RACE_SECONDS, READY, serve

OFFERS = 20
OFFER_SECONDS = 10
FRAGMENTS = 5  # The cache page makes two calls for each.


def page(request: HttpRequest, action: str, name: str) -> JsonResponse:
    found = serve(request.session, action, name)  # First, because an error of the cache would hide a logout.
    cache.get_or_set(f"offer:{random.randrange(OFFERS)}", "tea", timeout=OFFER_SECONDS)
    if action == "login":
        request.session.cycle_key()
    elif action == "logout":
        request.session.flush()
    elif action == "race":
        time.sleep(RACE_SECONDS)
    return JsonResponse(found)


def plain_page(request: HttpRequest, name: str) -> JsonResponse:
    return JsonResponse({})


def session_page(request: HttpRequest, name: str) -> JsonResponse:
    return JsonResponse(serve(request.session, "session", name))


def cache_page(request: HttpRequest, name: str) -> JsonResponse:
    misses = 0
    for number in range(FRAGMENTS):
        cache.set(f"{name}:{number}", "tea")
        misses += cache.get(f"{name}:{number}") != "tea"
    return JsonResponse({"misses": misses})


settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    LOGGING_CONFIG=None,  # Errors go to standard error.
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
    **{name: value for name, value in vars(import_module("recipe")).items() if name.isupper()},
)
urlpatterns = [
    path("plain/<name>", plain_page),
    path("session/<name>", session_page),
    path("cache/<name>", cache_page),
    path("<action>/<name>", page),
]
app = get_wsgi_application()
print(READY, flush=True)

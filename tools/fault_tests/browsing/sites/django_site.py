"""The shop on Django. Every page also uses the cache."""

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


settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    LOGGING_CONFIG=None,  # Errors go to standard error.
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
    **{name: value for name, value in vars(import_module("recipe")).items() if name.isupper()},
)
urlpatterns = [path("<action>/<name>", page)]
app = get_wsgi_application()
print(READY, flush=True)

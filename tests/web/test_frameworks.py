"""The table "What users see" of docs/guide/applications.md, in each framework."""

import asyncio
import pickle
import re
import time
from datetime import timedelta
from decimal import Decimal

import flask
import jinja2
import msgspec
import pytest
import starsessions
from django.test import override_settings
from flask_session.base import ServerSideSession
from starlette.requests import HTTPConnection
from support.websites import BUCKETS, LIFETIME_S, DjangoSite, FlaskSite, StarletteSite

from zdynamo.errors import ConfigError, RequestError
from zdynamo.web import starlette
from zdynamo.web.django import Cache, SessionStore
from zdynamo.web.flask import SessionInterface

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(zdynamo_cluster_factory):
    with zdynamo_cluster_factory(nodes=1, partitions=2, buckets=BUCKETS) as cluster:
        yield cluster


@pytest.fixture(params=[DjangoSite, FlaskSite, StarletteSite])
def framework(request):
    return request.param


@pytest.fixture
def site(framework, cluster):
    return framework(cluster)


@pytest.fixture
def db(cluster):
    return cluster.client().bucket("web-sessions")


def stored(db):
    (key,) = db.keys()
    return db.get(key)


def test_a_session_lasts_from_login_to_logout(site, db):
    cookie = site.write(user=7, cart=[]).cookie
    site.page(cookie, lambda session: session["cart"].append("milk"))

    assert site.read(cookie) == {"user": 7, "cart": ["milk"]}
    assert cookie.encode() not in next(db.keys()) + stored(db).value
    assert site.log_out(cookie).cookie == ""
    assert site.read(cookie) == {}
    assert list(db.keys()) == []


def test_an_outage_fails_the_page_and_keeps_the_login(framework, site, cluster):
    cookie = site.write(user=7).cookie
    impatient = framework(cluster, deadline_ms=100)
    cluster.stop("a")

    pages = [impatient.page(cookie, lambda session: session.get("user")), impatient.log_out(cookie)]
    cluster.start("a")
    cluster.wait_until_ready()

    assert [(page.status, page.cookie) for page in pages] == [(500, None)] * 2
    assert all(isinstance(page.errors[0], RequestError) for page in pages)
    assert framework(cluster).read(cookie) == {"user": 7}


@pytest.mark.parametrize("change", [{}, {"cart": ["milk"]}])
def test_a_page_does_not_undo_a_concurrent_logout(site, db, change):
    def view(session):
        session.update(change)
        site.log_out(cookie)

    cookie = site.write(user=7).cookie

    assert site.page(cookie, view).status == (400 if isinstance(site, DjangoSite) else 200)
    assert list(db.keys()) == []


@pytest.mark.parametrize(("change", "result"), [({"item": "last"}, "last"), ({}, "concurrent")])
def test_the_last_page_that_changes_a_session_wins(site, change, result):
    def view(session):
        session.update(change)
        assert site.write(cookie, item="concurrent").status == 200

    cookie = site.write(item="first", cart={1: "a key that JSON repeats", "1": "and then merges"}).cookie

    assert site.page(cookie, view).status == 200
    assert site.read(cookie)["item"] == result


def test_a_page_that_changes_nothing_only_extends_the_expiry(framework, site, cluster, db):
    cookie = site.write(user=7).cookie
    before = stored(db)

    framework(cluster, lifetime_s=2 * LIFETIME_S).read(cookie)

    assert before.expires_ms / 1000 - time.time() == pytest.approx(LIFETIME_S, rel=0.1)
    assert stored(db).expires_ms >= before.expires_ms + 1000 * LIFETIME_S
    assert stored(db).version == before.version


def test_a_page_that_only_reads_writes_nothing(framework, cluster, db):
    site = framework(cluster, lifetime_s=86_400)
    cookie = site.write(user=7).cookie
    before = stored(db)

    assert [site.read(cookie) for _ in range(3)] == [{"user": 7}] * 3
    assert stored(db).expires_ms == before.expires_ms


def test_a_login_moves_the_session_to_a_new_id(site):
    def log_in(session):
        site.regenerate_id(session)
        session["user"] = 7

    old = site.write(cart=["milk"]).cookie
    new = site.page(old, log_in).cookie
    newer = site.page(new, site.regenerate_id).cookie

    assert len({old, new, newer}) == 3
    assert site.read(newer) == {"cart": ["milk"], "user": 7}
    assert site.read(old) == site.read(new) == {}


@pytest.mark.parametrize("message", [{}, {"message": "Goodbye"}], ids=["empty", "with a message"])
def test_a_logout_that_also_regenerates_the_id_deletes_the_session(site, message):
    def log_out(session):
        site.regenerate_id(session)
        session.clear()
        session.update(message)

    cookie = site.write(user=7).cookie
    site.page(cookie, log_out)

    assert site.read(cookie) == {}


def test_a_login_that_first_clears_the_session_gets_a_new_id(site):
    def log_in(session):
        session.clear()
        site.regenerate_id(session)
        session["user"] = 7

    old = site.write(cart=["milk"]).cookie

    assert site.read(site.page(old, log_in).cookie) == {"user": 7}
    assert "user" not in site.read(old)


def test_an_invalid_cookie_is_an_absent_session_whose_id_is_never_used(site):
    logged_out = site.write(user=7).cookie
    site.log_out(logged_out)

    for cookie in logged_out, "x", "x" * 100_000, '"\\000\\015\\012 ../.."', "\xff\xfe" * 8:
        assert site.read(site.write(cookie, user=8).cookie) == {"user": 8}
        assert site.read(cookie) == {}


def test_a_pickle_is_never_loaded_as_a_session(site, db, caplog):
    cookie = site.write(user=7).cookie

    db.put(next(db.keys()), pickle.dumps({"user": 8}))

    assert site.read(cookie) == {}
    assert "undecodable session" in caplog.text


def test_sessions_survive_clearing_a_cache_in_the_same_bucket(site, db):
    cookie = site.write(user=7).cookie

    Cache("", {"OPTIONS": {"client": db, "bucket": "web-sessions"}}).clear()

    assert site.read(cookie) == {"user": 7}


def test_a_missing_bucket_is_reported_and_works_once_it_is_created(framework, cluster, db):
    site = framework(cluster, bucket="new")

    for page in site.write(user=7), site.write("x" * 32, user=7):
        assert (page.status, page.cookie) == (500, None)
        assert {(type(error), str(error)) for error in page.errors} == {
            (ConfigError, "bucket 'new' does not exist: run zdynamo bucket create new --consistency linearizable")
        }
    db.create_bucket("new", consistency="linearizable")

    assert site.read(site.write(user=7).cookie) == {"user": 7}


@pytest.mark.parametrize("options", [{}, {"bucket": None}])
def test_every_store_requires_a_bucket(options):
    with pytest.raises(ConfigError, match=r"'bucket' is missing in .* SessionInterface: .* 'web-sessions' keeps"):
        SessionInterface(flask.Flask(__name__), **options)
    with pytest.raises(ConfigError, match=r"'bucket' is missing in .* SessionMiddleware"):
        starlette.SessionMiddleware(None, **options)
    with override_settings(ZDYNAMO_SESSIONS=options), pytest.raises(ConfigError, match=r"in .* ZDYNAMO_SESSIONS"):
        SessionStore()
    with pytest.raises(ConfigError, match=r"'bucket' is missing in the cache's OPTIONS: .* 'web-cache' keeps"):
        Cache("", {"OPTIONS": options})


def test_starlette_refuses_a_store_at_the_start():
    with pytest.raises(ConfigError, match=r"write app.add_middleware\(SessionMiddleware, bucket='shop', "):
        starlette.SessionStore(bucket="shop")
    with pytest.raises(ConfigError, match="unknown zdynamo option 'store'"):
        starlette.SessionMiddleware(None, store=starsessions.InMemoryStore(), bucket="shop")


@pytest.mark.parametrize("cookie", [None, "x" * 32])
def test_flask_logs_one_error_for_a_failed_load_or_save(cluster, caplog, cookie):
    FlaskSite(cluster, bucket="new").write(cookie, user=7)

    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ConfigError]


def test_flask_does_not_undo_a_logout_that_flashes_a_message(cluster):
    def log_out(session):
        session.clear()
        session["message"] = "Goodbye"

    def view(session):
        session["cart"] = ["milk"]
        logouts.append(site.page(cookie, log_out))

    logouts = []
    site = FlaskSite(cluster)
    cookie = site.write(user=7).cookie

    assert site.page(cookie, view) == (200, None, [])
    assert site.read(cookie) == {}
    assert site.read(logouts[0].cookie) == {"message": "Goodbye"}


@pytest.mark.parametrize("lifetime_s", [LIFETIME_S, 2 * LIFETIME_S], ids=["skipped", "saved"])
@pytest.mark.parametrize(("framework", "status"), [(DjangoSite, 400), (FlaskSite, 200), (StarletteSite, 200)])
def test_an_unchanged_page_keeps_the_cookie_of_a_concurrent_login(site, status, lifetime_s):
    def view(session):
        assert session["cart"]
        site.page(cookie, site.regenerate_id)

    cookie = site.write(cart=["milk"]).cookie
    site.lifetime_s = lifetime_s

    assert site.page(cookie, view) == (status, None, [])


def test_flask_leaves_the_cookie_if_it_regenerates_an_empty_session(cluster):
    site = FlaskSite(cluster)

    assert site.page(None, site.regenerate_id) == (200, None, [])


@pytest.mark.parametrize(
    ("view", "vary"),
    [
        (lambda: "", "Cookie"),
        (lambda: str(flask.session["user"]), "Cookie"),
        (lambda: ("", {"Vary": "Accept"}), "Accept, Cookie"),
    ],
)
def test_flask_keeps_a_response_with_a_renewed_cookie_from_shared_caches(cluster, view, vary):
    site = FlaskSite(cluster)
    cookie = site.write(user=7).cookie
    app = flask.Flask(__name__)
    app.config["PERMANENT_SESSION_LIFETIME"] = 2 * LIFETIME_S
    app.session_interface = SessionInterface(app, **site.options)
    app.add_url_rule("/", view_func=view)

    response = app.test_client(use_cookies=False).get("/", headers={"Cookie": f"session={cookie}"})

    assert cookie in response.headers["Set-Cookie"]
    assert response.headers.getlist("Vary") == [vary]


def test_flask_follows_its_settings_and_reads_either_format(cluster, db):
    site = FlaskSite(cluster)
    site.config = {"SESSION_SERIALIZATION_FORMAT": "json", "SESSION_PERMANENT": False, "SESSION_ID_LENGTH": 48}

    cookie = site.write(user=7).cookie

    assert len(cookie) == 64
    assert stored(db).value == b'{"user":7}'
    assert FlaskSite(cluster).read(cookie) == {"user": 7}


class MessagePack(starsessions.Serializer):
    dumps = serialize = staticmethod(msgspec.msgpack.encode)
    loads = deserialize = staticmethod(msgspec.msgpack.decode)


def test_django_and_starlette_use_a_custom_serializer(cluster):
    with override_settings(SESSION_SERIALIZER=f"{__name__}.MessagePack"):
        for site in DjangoSite(cluster), StarletteSite(cluster, serializer=MessagePack()):
            assert site.read(site.write(data=b"\xff").cookie) == {"data": b"\xff"}


@pytest.mark.parametrize(("lifetime_s", "ttl_s"), [(0, 9_000), (LIFETIME_S, LIFETIME_S)])
def test_starlette_expires_a_session_that_is_not_rolling(cluster, db, lifetime_s, ttl_s):
    site = StarletteSite(cluster, lifetime_s=lifetime_s, gc_ttl=9_000)
    site.is_rolling = False
    cookie = site.write(user=7).cookie

    site.lifetime_s *= 2
    site.write(cookie, user=8)

    assert stored(db).expires_ms / 1000 - time.time() == pytest.approx(ttl_s, rel=0.1)


@pytest.mark.parametrize("lifetime_s", [None, "9000", Decimal(9_000)])
@pytest.mark.parametrize("change", [{}, {"cart": 1}])
def test_a_lifetime_can_be_none_text_or_any_number(cluster, db, lifetime_s, change):
    with override_settings(SESSION_EXPIRE_AT_BROWSER_CLOSE=True):
        for site in DjangoSite(cluster, lifetime_s=lifetime_s), StarletteSite(cluster, lifetime_s=0, gc_ttl=lifetime_s):
            cookie = site.write(user=7).cookie

            assert site.write(cookie, **change).errors == []
            assert site.read(cookie) == {"user": 7} | change
            assert bool(stored(db).expires_ms) == (lifetime_s is not None)
            site.log_out(cookie)


def test_starlette_accepts_gc_ttl_as_text(cluster, db):
    StarletteSite(cluster, lifetime_s=0, gc_ttl="9000").write(user=7)

    assert stored(db).expires_ms / 1000 - time.time() == pytest.approx(9_000, rel=0.1)
    with pytest.raises(ConfigError, match="'gc_ttl' is 'soon'"):
        starlette.SessionMiddleware(None, gc_ttl="soon")


def test_starlette_sets_the_same_cookie_as_starsessions(cluster):
    async def view(scope, receive, send):
        await starsessions.load_session(HTTPConnection(scope))
        scope["session"].clear() if scope["session"] else scope["session"].update(user=7)
        await send({"type": "http.response.start", "status": 200, "headers": []})

    async def cookies_of(app):
        async def send(message):
            cookies.append(dict(message["headers"])[b"set-cookie"])

        cookies = [b""]
        for _ in "login", "logout":
            await app({"type": "http", "path": "/shop/", "headers": [(b"cookie", cookies[-1])]}, None, send)
        return [re.sub(rb"=[0-9a-f]{32};", b"=ID;", cookie) for cookie in cookies]

    options = {"lifetime": timedelta(hours=1), "rolling": True, "cookie_name": "id", "cookie_path": "/shop"}
    options |= {"cookie_domain": "shop.test", "cookie_same_site": "strict"}
    ours = starlette.SessionMiddleware(view, client=cluster.async_client(), bucket="web-sessions", **options)
    theirs = starsessions.SessionMiddleware(view, starsessions.InMemoryStore(), **options)

    our_cookies, their_cookies = (asyncio.run(cookies_of(app)) for app in (ours, theirs))

    assert [set(each.split(b"; ")) for each in our_cookies] == [set(each.split(b"; ")) for each in their_cookies]


@pytest.mark.parametrize(("action", "result"), [("save", {"user": 7, "room": 1}), ("destroy", {})])
def test_a_starlette_websocket_saves_or_ends_its_session(cluster, action, result):
    async def socket(scope, receive, send):
        handler = starsessions.get_session_handler(HTTPConnection(scope))
        await handler.load()
        scope["session"]["room"] = 1
        await (handler.save(LIFETIME_S) if action == "save" else handler.destroy())
        seen.append(await asyncio.to_thread(site.read, cookie))

    seen = []
    site = StarletteSite(cluster)
    cookie = site.write(user=7).cookie
    app = starlette.SessionMiddleware(socket, lifetime=LIFETIME_S, **site.options)

    asyncio.run(app({"type": "websocket", "headers": [(b"cookie", f"session={cookie}".encode())]}, None, None))

    assert seen == [result]


@pytest.mark.parametrize("fails", [False, True])
def test_starlette_ends_a_destroyed_session_even_if_the_page_fails(cluster, fails):
    def log_out(session):
        asyncio.run(starsessions.get_session_handler(site.request.get()).destroy())
        assert not fails

    site = StarletteSite(cluster)
    cookie = site.write(user=7).cookie

    assert site.page(cookie, log_out)[:2] == ((500, None) if fails else (200, ""))
    assert site.read(cookie) == {}


def test_starlette_logs_out_a_page_that_replaces_the_dict(cluster):
    site = StarletteSite(cluster)
    cookie = site.write(user=7).cookie

    assert site.page(cookie, lambda _: site.request.get().scope.update(session={})).cookie == ""
    assert site.read(cookie) == {}


@pytest.mark.parametrize("framework", [FlaskSite, StarletteSite])
def test_a_cookie_from_before_the_last_field_was_removed_does_not_get_the_next_login(site):
    old = site.write(user=7).cookie
    site.page(old, lambda session: session.pop("user"))

    new = site.write(old, user=8).cookie

    assert (site.read(old), site.read(new)) == ({}, {"user": 8})


@pytest.mark.parametrize("framework", [FlaskSite, StarletteSite])
def test_a_template_sees_the_fields_instead_of_the_attributes_of_the_store(site):
    def view(session):
        own = set(dir(session)) - set(dir(ServerSideSession()))
        hiding.extend(name for name in own if not name.startswith("_"))
        session["baseline"] = 7
        rendered.append(jinja2.Template("{{ session.baseline }}").render(session=session))

    hiding = []
    rendered = []

    site.page(None, view)

    assert (hiding, rendered) == ([], ["7"])


def test_django_deletes_only_the_named_key_of_another_session(cluster):
    site = DjangoSite(cluster)
    old = site.write(user=7).cookie
    new = site.change_id(old).cookie

    with site.settings():
        SessionStore(old).delete()
        SessionStore().delete(old)

    assert site.read(new) == {"user": 7}


def test_django_ends_a_session_whose_expiry_has_passed(cluster):
    site = DjangoSite(cluster)
    cookie = site.write(user=7).cookie

    assert site.page(cookie, lambda session: session.set_expiry(timedelta(seconds=-1))).status == 200
    assert site.read(cookie) == {}


def test_django_saves_a_session_that_was_cleared_without_a_load(cluster):
    site = DjangoSite(cluster)
    cookie = site.write(user=7).cookie

    with site.settings():
        session = SessionStore(cookie)
        session.clear()
        session["user"] = 8
        session.save()

    assert site.read(cookie) == {"user": 8}

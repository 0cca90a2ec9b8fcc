"""The commands and code of "End sessions" in docs/guide/applications.md. `test_moving.py` has the steps for a move."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle
from types import SimpleNamespace

import pytest
from django.contrib import auth
from django.contrib.sessions.backends.cache import SessionStore as PreviousStore
from django.test import override_settings
from support.ipc_cluster import ipc_cluster
from support.web_guide import quote_guide, run_pipeline
from support.websites import BUCKETS, DjangoSite, FlaskSite, StarletteSite, table_for

from zdynamo.web.django import SessionStore

pytestmark = pytest.mark.slow

(DELETE,) = quote_guide("Log all users out", r"```sh\n(.*?)```")
(VERIFY,) = quote_guide("Log all users out", r"Verify that `(.*?)`")
SET_PASSWORD, GENERATIONS = quote_guide("Log one user out", r"```python\n(.*?)```")
(MOVING_ENGINE,) = quote_guide("Move an existing site", r"```python\n(.*?)```")
ACTIVE_USERS = 8
IDLE_USERS = 50  # Their sessions make a deletion last for several pages.

in_each_framework = pytest.mark.parametrize("framework", [DjangoSite, FlaskSite, StarletteSite])


@pytest.fixture
def cluster():
    with ipc_cluster(nodes=1, partitions=2, buckets=BUCKETS) as cluster:
        yield cluster


@pytest.fixture
def site(framework, cluster):
    return framework(cluster)


def log_in_users(site):
    return [site.write(user=user, pages=0).cookie for user in range(ACTIVE_USERS)]


def count_logins(site, cookies):
    return sum("user" in site.read(cookie) for cookie in cookies)


def count_page(session):
    if "user" in session:
        session["pages"] += 1


def run_during_pages(site, cookies, action, *, then, status=200):
    """Run the action while a page has loaded each session. Finish the pages with `then`, and return their cookies."""
    if not cookies:
        action()
        return []

    def view(session):
        assert session.keys()
        others.extend(run_during_pages(site, cookies[1:], action, then=then, status=status))
        then(session)

    others = []
    page = site.page(cookies[0], view)
    assert page.status == status
    return [page.cookie, *others]


@in_each_framework
def test_the_command_ends_sessions_that_are_saved_during_and_after_it(site, cluster):
    def delete_while_browsing():
        cookies = cycle(active)
        with ThreadPoolExecutor(max_workers=1) as pool:
            deletion = pool.submit(run_pipeline, cluster, DELETE)
            while not deletion.done():
                assert site.page(next(cookies), count_page).status in (200, status_of_ended_save)
        assert deletion.result() == b"%d keys deleted\n" % (IDLE_USERS + ACTIVE_USERS)

    status_of_ended_save = 400 if isinstance(site, DjangoSite) else 200
    idle = [site.write(user="idle").cookie for _ in range(IDLE_USERS)]
    active = log_in_users(site)
    assert count_logins(site, active) == ACTIVE_USERS

    latest = run_during_pages(site, active, delete_while_browsing, then=count_page, status=status_of_ended_save)

    assert count_logins(site, [*idle, *active, *latest]) == 0


@in_each_framework
def test_the_verification_finds_the_logins_of_a_worker_that_stopped_late(site, cluster):
    def log_in(session):
        site.regenerate_id(session)
        session["user"] = "late"

    cookies = log_in_users(site)
    cookies += run_during_pages(site, cookies, partial(run_pipeline, cluster, DELETE), then=log_in)
    assert run_pipeline(cluster, VERIFY).count(b"session:") == ACTIVE_USERS

    run_pipeline(cluster, DELETE)

    assert run_pipeline(cluster, VERIFY) == b""
    assert count_logins(site, cookies) == 0
    assert count_logins(site, log_in_users(site)) == ACTIVE_USERS


@in_each_framework
def test_another_bucket_ends_the_sessions_whose_ids_change_on_old_workers(framework, site, cluster):
    create_bucket = partial(cluster.client().create_bucket, "new", consistency="linearizable")
    restarted = framework(cluster, bucket="new")

    cookies = run_during_pages(site, log_in_users(site), create_bucket, then=site.regenerate_id)

    assert count_logins(site, cookies) == ACTIVE_USERS
    assert count_logins(restarted, cookies) == 0


@pytest.mark.parametrize("framework", [FlaskSite, StarletteSite])
def test_a_new_generation_ends_the_sessions_of_one_user_even_if_their_ids_change(site):
    def log_in(user):
        return site.page(None, partial(recipe["record_login"], user=user)).cookie

    def log_out():
        target.generation += 1

    def users_of(cookies):
        found = []
        for cookie in cookies:
            site.page(cookie, lambda session: found.append(recipe["current_user"](session, find_user)))
        return found

    target, *others = users = [SimpleNamespace(id=number, generation=0) for number in range(1 + ACTIVE_USERS)]
    find_user = dict(enumerate(users)).get
    recipe = {}
    exec(GENERATIONS, recipe)
    before_the_recipe = site.write(user_id=target.id).cookie
    cookies = [log_in(user) for user in users]
    assert users_of([None, before_the_recipe, *cookies]) == [None, target, *users]

    latest = run_during_pages(site, cookies, log_out, then=site.regenerate_id)

    assert users_of([before_the_recipe, cookies[0], *latest]) == [None, None, None, *others]
    assert users_of([log_in(target)]) == [target]


@pytest.fixture
def user_model(cluster):
    model = auth.get_user_model()
    fast_hashers = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    with DjangoSite(cluster).settings(), override_settings(PASSWORD_HASHERS=fast_hashers), table_for(model):
        yield model


@pytest.mark.parametrize("password", ["unchanged", None])
@pytest.mark.parametrize("is_moving", [False, True])
def test_setting_the_password_ends_the_sessions_of_one_user_even_if_their_ids_change(user_model, password, is_moving):
    def log_in(user):
        session = PreviousStore() if is_moving else SessionStore()
        auth.login(SimpleNamespace(session=session, META={}), user)
        session.save()
        return session.session_key

    def open_page(cookie):
        request = SimpleNamespace(session=engine["SessionStore"](cookie))
        request.user = auth.get_user(request)
        return request

    engine = {"SessionStore": SessionStore}
    if is_moving:
        exec(MOVING_ENGINE, engine)
    users = [user_model.objects.create_user(f"user{number}", password=password) for number in range(1 + ACTIVE_USERS)]
    target, *others = users
    idle = log_in(target)
    pages = [open_page(log_in(user)) for user in users]
    assert [page.user for page in pages] == users

    recipe = {}
    exec(SET_PASSWORD, recipe)
    recipe["log_out_everywhere"](target, password)
    for page in pages:
        auth.update_session_auth_hash(page, page.user)  # Changes the ID.
        page.session.save()

    ended, *kept = [page.session.session_key for page in pages]
    assert open_page(idle).user.is_anonymous
    assert open_page(ended).user.is_anonymous
    assert [open_page(cookie).user for cookie in (log_in(target), *kept)] == [target, *others]

"""The playground in Chromium. The page is compared with a cluster that the tests simulate separately."""

import base64
import http.client
import json
import re
import subprocess
import sys
from contextlib import closing
from urllib.parse import urlsplit

import pytest
from benchmarks.browser.session import IDLE, running_playground
from playwright.sync_api import expect
from support.browsers import WITHIN_MS, chromium, open_page
from support.cli import WITHOUT_OTHER_PLUGINS

from zdynamo.cli.playground.player import BUCKET, Player
from zdynamo.cli.playground.presets import presets

pytestmark = pytest.mark.release

# Step through the whole run, and return what the page shows at each step.
WALK = """() => {
  const one = selector => document.querySelector(selector);
  const all = (selector, root = document) => [...root.querySelectorAll(selector)];
  const texts = (selector, root) => all(selector, root).map(each => each.textContent);
  return all("#steps li").map(() => {
    const shown = {
      clock: one("#clock").textContent, key: one("#key").value, isAction: one("#sentence").className === "action",
      processes: Object.fromEntries(all("#stage .node").map(node => [node.dataset.node, node.classList[1]])),
      links: all(".link.cut, .link.slow").map(line => `${line.parentNode.dataset.link} ${line.classList[1]}`),
      ring: one("#partition").textContent,
      rows: all("#copies tbody tr").map(({ cells }) => [
        cells[0].textContent.includes("owner"), texts("code, i", cells[1]), cells[2].textContent, cells[3].textContent,
        texts(".state", cells[4])
          .flatMap(text => text.match(/\\b[a-f]\\b/g).map(name => `${name} ${text.split(" ").at(-1)}`)).sort(),
      ]),
    };
    one("#next").click();
    return shown;
  });
}"""
# Return true if the edges and the centre of an element are in the window, and nothing covers them.
IS_IN_VIEW = """element => {
  const { x, y, width, height } = element.getBoundingClientRect();
  return [[0.02, 0.1], [0.98, 0.1], [0.5, 0], [0.5, 0.5], [0.5, 1], [0.02, 0.9], [0.98, 0.9]].every(([across, down]) =>
    element.contains(document.elementFromPoint(x + across * width, y + 1 + down * (height - 2))));
}"""
# Step through the whole run, and return the sentences that their box cuts off.
CLIPPED_SENTENCES = """() => [...document.querySelectorAll("#steps li")].flatMap(() => {
  const box = document.querySelector("#sentence"), found = box.scrollHeight > box.clientHeight ? [box.textContent] : [];
  document.querySelector("#next").click();
  return found;
})"""
# Return the captions and clients that leave the picture, or overlap a client or another node.
COLLISIONS = """() => {
  const all = selector => [...document.querySelectorAll(selector)], box = element => element.getBoundingClientRect();
  const meet = (one, other) =>
    one.left < other.right && other.left < one.right && one.top < other.bottom && other.top < one.bottom;
  const stage = box(document.querySelector("#stage"));
  const collides = one => box(one).left < stage.left || box(one).right > stage.right ||
    all(".node .caption, .node circle, .client rect").some(other =>
      other.parentNode !== one.parentNode && meet(box(one), box(other)));
  return all(".node .caption, .client rect").filter(collides).map(each => each.parentNode.textContent);
}"""
LINK_OF_0_4 = (
    "eyJzZXR1cCI6eyJzZWVkIjowLCJub2RlcyI6NSwibiI6MywiciI6MiwidyI6MiwiYnVja2V0Ijoic2libGluZ3MiLCJzdHJpY3QiOmZhbHNlLCJ3"
    "aXRob3V0IjpbXX0sImFjdGlvbnMiOlt7ImF0X21zIjowLCJraW5kIjoia2lsbCIsIm5vZGUiOiJjIn0seyJhdF9tcyI6NTAwLCJraW5kIjoicHV0"
    "Iiwibm9kZSI6ImUiLCJrZXkiOiJjYXJ0IiwidmFsdWUiOiJtaWxrIn0seyJhdF9tcyI6NTUwLCJraW5kIjoiY3V0Iiwibm9kZSI6ImEiLCJvdGhl"
    "ciI6ImIifV0sImVuZF9tcyI6NTUwfQ"
)
RING_PRESETS = ("consistent-hashing", "adding-a-node")
MARKUP = "<img src=x onerror=alert(1)>"
expect.set_options(timeout=WITHIN_MS)


@pytest.fixture(scope="module")
def url():
    with running_playground() as url:
        yield url


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def desktop(browser, url):
    with open_page(browser, url) as opened:
        yield opened


@pytest.fixture
def page(desktop, url):
    """Provide a page that shows free play. It must log no error, and load nothing from elsewhere."""
    desktop.page.wait_for_selector(IDLE)
    desktop.page.evaluate("document.querySelector('#request-form').reset()")  # An earlier test may have typed in it.
    choose(desktop.page, "")
    yield desktop.page
    assert desktop.problems == []
    assert [each for each in desktop.requested if not each.removeprefix("blob:").startswith(url)] == []


def choose(page, preset):
    page.select_option("#preset", preset)
    page.wait_for_selector(IDLE)


def click(page, name):
    """Click a button, or with a name such as "a: Kill", an item in the menu of a node."""
    node, _, name = name.rpartition(": ")
    if node:
        page.get_by_role("button", name=f"Node {node},").click()
    page.get_by_role("menuitem" if node else "button", name=name, exact=True).click()
    page.wait_for_selector(IDLE)


def press(page, *names):
    """Click each button, and skip to the end of its effects."""
    for name in names:
        click(page, name)
        page.keyboard.press("End")


def type_keys(page, *keys):
    for key in keys:
        page.keyboard.press(key)
        page.wait_for_selector(IDLE)


def tab_to(page, control):
    for _ in range(40):
        page.keyboard.press("Tab")
        if control.evaluate("control => control === document.activeElement"):
            return
    pytest.fail(f"Tab does not reach {control}")


def faulty_links(page):
    return " ".join(each.get_attribute("data-link") for each in page.locator("[data-link]:has(.cut, .slow)").all())


def story(page):
    return "\n".join(page.locator("#steps li > :last-child").all_text_contents())


def row_of(sim, name, key):
    copy = sim.replicas(key, bucket=BUCKET).get(name) if key else None
    values = (
        [repr(set(each) if isinstance(each, list) else each) for each in copy.values] or ["tombstone"] if copy else []
    )
    others = [other for other in sim.names if other != name and sim.processes[name] != "stopped"]
    return [
        bool(key) and name in sim.owners(key, bucket=BUCKET),
        [sorted(value) for value in values],  # The members of a set are in any order.
        " ".join(f"{node}:{counter}" for node, counter in copy.vector.items()) if copy else "",
        ", ".join(copy.hints) if copy else "",
        [f"{other} {state}" for other in others if (state := sim.state(name, other)) != "alive"],
    ]


@pytest.mark.parametrize("name", presets())
def test_every_step_of_a_preset_shows_the_state_of_the_simulator(page, name):
    choose(page, name)
    for variant in presets()[name].variants:
        page.get_by_role("button", name=variant.label, exact=True).click()
        page.wait_for_selector(IDLE)
        player, actions = Player(variant.run.setup), list(variant.run.actions)
        sim = player.sim

        for shown in page.evaluate(WALK):
            sim.run(int(shown["clock"].removesuffix(" ms").replace(",", "")) - player.time_ms)
            if shown["isAction"]:
                player.perform(actions.pop(0))
            key, links = shown["key"], sim.faulty_links.items()
            rows = [[owner, [sorted(value) for value in values], *rest] for owner, values, *rest in shown["rows"]]
            assert rows == [row_of(sim, node, key) for node in sim.names]
            assert shown["processes"] == sim.processes
            assert shown["links"] == [
                f"{one}-{other} {'slow' if ms else 'cut'}" for (one, other), ms in links if one < other
            ]
            if key:
                partition, owner = sim.partition(key, bucket=BUCKET), sim.owners(key, bucket=BUCKET)[0]
                assert shown["ring"].startswith(f"Partition {partition}: {owner}")

        assert actions == []
        assert page.inner_text("#lesson").startswith(variant.lesson)


def test_playing_moves_messages_and_ends_with_the_lesson(page):
    choose(page, "sloppy-quorums")
    press(page, "Sloppy")
    page.locator("#steps li", has_text="sends the write").click()
    assert page.locator("#stage .flight").all_text_contents() == ["write + hint"] * 2
    assert page.inner_text("#lesson") == ""

    page.select_option("#speed", "3")
    page.click("#play")

    expect(page.locator("#lesson")).to_contain_text("as fallbacks", timeout=WITHIN_MS)


def test_every_control_acts_and_an_action_after_rewinding_replaces_the_later_ones(page):
    page.select_option("#link-fault", "slow")
    press(page, "Put", "Slow down the link between a and b", "Repair the link between a and b")
    page.select_option("#link-fault", "cut")
    press(page, "Cut the link between b and e")
    assert faulty_links(page) == "b-e"
    press(page, "Heal all", "a: Pause", "a: Resume", "Delete", "Erase tombstones", "Add a node")
    press(page, "a: Kill", "Wait 1 s", "Get", "a: Restart", "f: Isolate")
    assert faulty_links(page) == "a-f b-f c-f d-f e-f"
    phrases = [
        "slows down",
        "is cut",
        "normally",
        "is paused",
        "resumes",
        "deletes",
        "erase",
        "new node, f",
        "restarts",
    ]
    assert [each for each in [*phrases, "mark a as down", "not connect to a"] if each not in story(page)] == []

    page.locator("#steps li", has_text="succeeds").first.click()
    press(page, "Get")

    assert "returns 'milk'" in page.inner_text("#sentence")
    assert "slows down" not in story(page)


@pytest.mark.parametrize(("first", "order"), [([], "succeeds.*is killed"), (["Stop"], "is killed.*fails")])
def test_an_action_follows_the_one_that_is_playing_unless_the_reader_stops_it(page, first, order):
    page.select_option("#speed", "0.5")
    for name in ("Put", *first, "a: Kill"):
        click(page, name)

    assert re.search(order, story(page), re.DOTALL)


@pytest.mark.parametrize(("width", "height"), [(1366, 650), (390, 844)])
def test_the_cluster_stays_in_view_during_a_put_a_split_and_its_healing(browser, url, tmp_path, width, height):
    with open_page(browser, url, width=width, height=height) as opened:
        page = opened.page
        page.wait_for_selector(IDLE)
        watched = page.locator("#stage, #sentence").all()

        for name, sentence, links in [
            ("Put", "succeeds", ""),
            ("Split", "a and b on one side and c, d and e on the other", "a-c a-d a-e b-c b-d b-e"),
            ("Heal all", "All links work", ""),
        ]:
            assert page.get_by_role("button", name=name, exact=True).evaluate(IS_IN_VIEW)
            press(page, name)
            (tmp_path / f"{name}.png").write_bytes(page.screenshot())
            assert sentence in page.text_content("#sentence")
            assert faulty_links(page) == links
            assert all(each.evaluate(IS_IN_VIEW) for each in watched)

        for control in ("[name=seed]", "[name=value]"):  # The focus scrolls the page down, and up again.
            page.focus(control)
            assert all(each.evaluate(IS_IN_VIEW) for each in [*watched, page.locator(control)])
        assert opened.problems == []


def test_every_preset_shows_its_subject_on_a_laptop_without_scrolling(browser, url):
    hidden = []
    with open_page(browser, url, width=1366, height=700) as opened:
        page = opened.page
        page.wait_for_selector(IDLE)
        for name in presets():
            choose(page, name)
            subjects = ["#experiment", "#stage", "#sentence", "#ring" if name in RING_PRESETS else "#copies"]
            for position in ("0", page.get_attribute("#position", "max")):
                page.fill("#position", position)
                hidden += [(name, each) for each in subjects if not page.locator(each).evaluate(IS_IN_VIEW)]

        choose(page, "")
        press(page, "Add a node")

        assert page.evaluate("scrollY") == 0
        assert page.locator("#actions").evaluate(IS_IN_VIEW)
    assert hidden == []


def test_the_click_that_dismisses_a_menu_cuts_no_link(page):
    click(page, "Node d, running")

    page.get_by_role("button", name="Cut the link between a and b").click(force=True)
    page.wait_for_selector(IDLE)

    expect(page.get_by_role("menu")).to_be_hidden()
    assert faulty_links(page) == ""


def test_a_chosen_split_replays_from_its_link(page):
    page.select_option("#sides", "b d | a c e")
    press(page, "Split", "Repair the link between a and b")

    page.reload()
    page.wait_for_selector(IDLE)
    page.keyboard.press("End")

    assert faulty_links(page) == "a-d b-c b-e c-d d-e"


def test_a_get_after_a_healed_split_blames_the_nodes_belief_and_succeeds_after_waiting(page):
    press(page, "Split", "Wait 1 s", "Wait 1 s", "Heal all", "Get")

    assert faulty_links(page) == ""
    assert "a still believes that c, d and e are down. Press Wait" in page.inner_text("#sentence")
    press(page, "Wait 1 s", "Wait 1 s", "Get")
    assert "returns no value" in page.inner_text("#sentence")


def test_a_delete_of_an_absent_key_reports_its_read_and_no_confirmations(page):
    page.select_option("[name=w]", "3")
    page.wait_for_selector(IDLE)

    press(page, "e: Kill", "Wait 1 s", "Delete")

    assert page.inner_text("#sentence").endswith(
        "finds no value after 30 ms, read from R=2 owners, and changes no copy."
    )


def test_a_link_of_release_0_4_replays_with_the_same_owners(page, url):
    page.goto("about:blank")
    page.goto(f"{url}#run={LINK_OF_0_4}")
    page.wait_for_selector(IDLE)
    page.keyboard.press("End")

    assert "c is down, so a stores 'milk' under 'cart' with a hint for c" in story(page)
    assert faulty_links(page) == "a-b"


def test_a_changed_setting_replays_the_same_actions(page):
    choose(page, "sloppy-quorums")
    assert "fails" in story(page)

    page.check("[name=sloppy]")
    page.wait_for_selector(IDLE)
    assert "succeeds" in story(page)
    page.click("input[value=gossip]")

    expect(page.locator("#error")).to_contain_text("start with 1 node")
    expect(page.locator("input[value=gossip]")).to_be_checked()


def rewind_and_get(page):
    page.click("#first")
    page.get_by_role("button", name="Get", exact=True).click()


@pytest.mark.parametrize(
    "discard",
    [
        lambda page: page.select_option("[name=nodes]", "4"),
        lambda page: page.select_option("[name=bucket]", "counter"),
        lambda page: page.click("#reset"),
        lambda page: page.select_option("#preset", "gossip"),
        lambda page: page.get_by_role("button", name="Sloppy", exact=True).click(),
        rewind_and_get,
    ],
    ids=["nodes", "data type", "new run", "experiment", "variant", "action after rewinding"],
)
def test_back_restores_a_discarded_run_with_its_title_and_forward_discards_it_again(page, discard):
    choose(page, "sloppy-quorums")
    page.keyboard.press("End")
    press(page, "Heal all")
    built = story(page)

    discard(page)
    expect(page.locator("#steps")).not_to_contain_text("All links work")
    page.wait_for_selector(IDLE)
    discarded = story(page)
    page.go_back()

    expect(page.locator("#steps")).to_contain_text("All links work")
    page.wait_for_selector(IDLE)
    assert (story(page), page.inner_text("#title")) == (built, "Sloppy quorums")
    assert [page.input_value(each) for each in ("#preset", "[name=nodes]")] == ["sloppy-quorums", "5"]
    page.go_forward()
    expect(page.locator("#steps")).not_to_contain_text("All links work")
    assert story(page) == discarded


def test_undo_returns_to_the_step_that_was_shown_and_never_leaves_the_page(browser, url):
    with open_page(browser, f"{url}#preset=quorums") as opened:
        page = opened.page
        page.wait_for_selector(IDLE)
        type_keys(page, "ArrowRight", "ArrowRight")
        page.select_option("[name=nodes]", "4")
        expect(page.locator("#title")).to_have_text("Free play")
        expect(page.locator("#preset")).to_have_value("")

        page.click("#undo")

        expect(page.locator("#position")).to_have_value("2")
        expect(page.locator("#undo")).to_be_disabled()
        page.click("#undo", force=True)
        expect(page.locator("#title")).to_have_text("Quorums")


def test_two_undos_without_a_gap_stay_in_the_playground(browser, url):
    with open_page(browser, url) as opened:
        page = opened.page
        page.wait_for_selector(IDLE)
        press(page, "Put")

        page.locator("#undo").evaluate("undo => { undo.click(); undo.click(); }")

        expect(page.locator("#undo")).to_be_disabled()
        assert page.url.startswith(url)
        assert "succeeds" not in story(page)


def test_after_a_damaged_link_the_shown_run_can_be_copied_and_restored(page, url):
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    press(page, "Put")
    link = page.url
    page.goto(f"{url}#run=%%%")
    expect(page.locator("#error")).to_contain_text("This link is damaged")

    page.click("#share")
    expect(page.locator("#share")).to_have_text("Copied")
    assert page.evaluate("navigator.clipboard.readText()") == link
    press(page, "New run", "Undo")

    expect(page.locator("#steps")).to_contain_text("succeeds")


def test_a_second_split_replaces_the_first(page):
    press(page, "Split")
    page.select_option("#sides", "b d | a c e")

    press(page, "Split")

    assert faulty_links(page) == "a-b a-d b-c b-e c-d d-e"
    assert page.inner_text("#sentence").endswith("b and d on one side and a, c and e on the other.")


def test_an_action_that_immediately_follows_a_second_split_keeps_it(page):
    page.select_option("#speed", "0.5")
    press(page, "Split")
    page.select_option("#sides", "b d | a c e")

    click(page, "Split")
    press(page, "Wait 1 s")

    assert faulty_links(page) == "a-b a-d b-c b-e c-d d-e"


@pytest.mark.parametrize("control", ["#preset", "[name=nodes]"])
def test_the_arrow_keys_step_while_a_list_has_the_focus(page, control):
    choose(page, "quorums")
    page.focus(control)

    type_keys(page, "ArrowRight")

    assert (page.input_value("#preset"), page.input_value("#position")) == ("quorums", "1")


@pytest.mark.parametrize("bucket", ["counter", "set"])
def test_enter_adds_to_a_counter_or_set(page, bucket):
    page.select_option("[name=bucket]", bucket)
    page.wait_for_selector(IDLE)

    page.fill("[name=value]", "7")
    type_keys(page, "Enter")

    assert "adds '7' to 'cart'" in story(page)


@pytest.mark.parametrize(("focused", "kept"), [("b", "b"), ("f", "a")])
def test_the_focus_stays_on_a_node_when_stepping_back_before_a_join(page, focused, kept):
    press(page, "Add a node")
    page.get_by_role("button", name=f"Node {focused},").focus()

    type_keys(page, "Home")

    expect(page.get_by_role("button", name=f"Node {kept},")).to_be_focused()


def test_a_phone_shows_whole_sentences_and_the_lesson_and_has_large_controls(browser, url):
    with open_page(browser, f"{url}#preset=merkle-trees&variant=2", width=390, height=844) as opened:
        page = opened.page
        page.wait_for_selector(IDLE)
        page.locator("#copies").scroll_into_view_if_needed()

        assert page.evaluate(CLIPPED_SENTENCES) == []
        assert page.locator("#lesson").evaluate(IS_IN_VIEW)
        assert min(each.bounding_box()["height"] for each in page.locator("button:visible, select:visible").all()) >= 38


def test_a_phone_shows_the_name_and_the_variants_of_a_finished_experiment(browser, url):
    with open_page(browser, url, width=390, height=720) as opened:
        page, names = opened.page, opened.page.locator("#preset")
        page.wait_for_selector(IDLE)
        width = names.bounding_box()["width"]
        for name in ("sloppy-quorums", "hinted-handoff", "adding-a-node"):
            choose(page, name)
            page.keyboard.press("End")

            assert all(each.evaluate(IS_IN_VIEW) for each in page.locator("#lesson, #variants button").all()), name
        assert names.evaluate("list => { list.style.width = 'max-content'; return list.offsetWidth; }") <= width


@pytest.mark.parametrize(("nodes", "width"), [(2, 390), (5, 390), (6, 390), (6, 1280)])
def test_long_captions_neither_overlap_nor_leave_the_picture(browser, url, width, nodes):
    actions = [{"at_ms": 0, "kind": "get", "node": name, "key": "k"} for name in "abcdef"[:nodes]]
    actions.append({"at_ms": 50, "kind": "put", "node": "a", "key": "k", "value": "W😀" * 16})
    run = json.dumps({"setup": {"nodes": nodes, "n": nodes}, "actions": actions})
    with open_page(browser, f"{url}#run={base64.urlsafe_b64encode(run.encode()).decode()}", width=width) as opened:
        opened.page.wait_for_selector(IDLE)
        opened.page.keyboard.press("End")

        assert opened.page.locator(".caption.stored").count() == nodes
        assert opened.page.evaluate(COLLISIONS) == []


def test_the_table_shows_receipts_once_the_client_fails_over(page):
    choose(page, "retries")
    page.check("[name=failover]")
    page.wait_for_selector(IDLE)
    page.keyboard.press("End")

    assert page.locator("#copies tr", has_text="receipt").count() == 3
    assert page.locator("#stage .client").count() == 1


def test_markup_stays_text_in_the_page_the_link_and_the_exported_test(page, tmp_path):
    page.fill("[name=key]", "__proto__")
    page.fill("[name=value]", MARKUP + "é😀")
    press(page, "Put")
    page.fill("[name=key]", MARKUP)
    press(page, "Put", "Get")
    before = story(page)

    page.reload()
    page.wait_for_selector(IDLE)
    page.keyboard.press("End")
    page.select_option("#key", "__proto__")
    with page.expect_download() as download:
        page.click("#export")
    download.value.save_as(tmp_path / download.value.suggested_filename)

    assert story(page) == before
    assert page.locator("#copies code").all_text_contents() == [repr(MARKUP + "é😀")] * 3
    assert page.locator("main img").count() == 0
    command = [sys.executable, "-m", "pytest", *WITHOUT_OTHER_PLUGINS]
    assert "1 passed" in subprocess.check_output(command, cwd=tmp_path, text=True)


@pytest.mark.parametrize(
    ("fragment", "message"),
    [
        ("run=%%%", "This link is damaged"),
        ("run=" + base64.b64encode(b'{"setup": {').decode(), "This is not a valid run"),
        ("run=" + "A" * 400_000, "The run is larger than 32,768 bytes"),
        ("preset=constructor", "unknown experiment"),
    ],
    ids=["damaged", "truncated", "oversized", "unknown"],
)
def test_an_invalid_link_shows_a_message_over_an_empty_run(page, url, fragment, message):
    page.goto("about:blank")
    page.goto(f"{url}#{fragment}")
    page.wait_for_selector(IDLE)

    assert message in page.inner_text("#error")
    assert "5 nodes are ready" in page.inner_text("#sentence")


def test_the_keyboard_suffices_and_the_page_fits_a_phone(browser, url):
    with open_page(browser, url, width=360) as opened:
        page = opened.page
        page.wait_for_selector(IDLE)
        node = page.get_by_role("button", name="Node b,")

        tab_to(page, node)
        type_keys(page, "Enter")
        assert page.get_by_role("menuitem").all_text_contents() == ["Kill", "Pause", "Isolate"]
        type_keys(page, "Escape", "Space", "ArrowLeft", "Enter", "Enter", "Enter")
        expect(node).to_be_focused()
        expect(node).to_have_accessible_name("Node b, stopped")
        tab_to(page, page.get_by_role("button", name="Repair the link between a and b"))
        type_keys(page, "Enter")
        assert faulty_links(page) == "b-c b-d b-e"

        tab_to(page, page.locator("[name=value]"))
        page.keyboard.type("w" * 32 + "\n")
        page.wait_for_selector(IDLE)
        type_keys(page, "Tab", "End", "ArrowLeft", "ArrowRight")

        assert "succeeds" in page.inner_text("#sentence")
        assert page.evaluate("document.documentElement.scrollWidth") == 360


@pytest.mark.parametrize(
    ("method", "path", "headers", "code"),
    [
        ("GET", "/", {"Host": "other.example"}, "unknown_host"),
        ("POST", "/run", {"Host": "other.example"}, "unknown_host"),
        ("POST", "/run", {"Origin": "http://other.example"}, "cross_origin"),
        ("POST", "/run", {"Content-Length": "-1"}, "malformed"),
        ("GET", "/../server.py", {}, "unknown_path"),
    ],
)
def test_the_server_refuses_other_hosts_origins_and_files(url, method, path, headers, code):
    with closing(http.client.HTTPConnection(urlsplit(url).netloc)) as connection:
        connection.request(method, path, headers=headers)

        assert json.load(connection.getresponse())["error"]["code"] == code

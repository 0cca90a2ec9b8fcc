"""Actions in the dashboard's key explorer."""

from playwright.sync_api import Locator, Page, expect

from zdynamo.testkit.cluster import InProcessCluster

MARKUP = "<img src=x onerror=window.hacked=1>"


def button(page: Page, name: str) -> Locator:
    return page.locator("#explorer").get_by_role("button", name=name, exact=True)


def editor(page: Page) -> Locator:
    return page.get_by_label("Value to put")


def expect_outcome(page: Page, text: str) -> None:
    expect(page.locator("#outcome")).to_contain_text(text)


def select(page: Page, key: str, bucket: str = "default") -> None:
    page.get_by_label("Bucket", exact=True).fill(bucket)
    page.get_by_label("Key", exact=True).fill(key)


def ask(page: Page, name: str, key: str, bucket: str = "default") -> None:
    select(page, key, bucket)
    button(page, name).click()


def get(page: Page, key: str, bucket: str = "default") -> None:
    """Open a key that is not open yet, and wait until it is shown."""
    ask(page, "Get", key, bucket)
    expect(page.locator("#answer")).not_to_be_empty()


def list_keys(page: Page, prefix: str, bucket: str = "default") -> None:
    page.get_by_label("Bucket", exact=True).fill(bucket)
    page.get_by_label("Prefix").fill(prefix)
    button(page, "List keys").click()


def put(page: Page, value: str, kind: str = "") -> None:
    """Enter a value for the selected key, and press Put."""
    editor(page).fill(value)
    if kind:
        page.get_by_label("Type").select_option(label=kind)
    button(page, "Put").click()


def create(page: Page, key: str, value: str, kind: str = "", bucket: str = "default") -> None:
    select(page, key, bucket)
    put(page, value, kind)
    expect_outcome(page, "Stored: ")


def edit(page: Page, old: str, new: str) -> None:
    """Change a word of the open value, and wait until it is stored."""
    put(page, editor(page).input_value().replace(old, new))
    expect_outcome(page, "Stored: ")


def delete(page: Page) -> None:
    button(page, "Delete").click()
    button(page, "Confirm").click()


def update(page: Page, name: str, **inputs: str) -> None:
    for field, text in inputs.items():
        page.locator(f"#update-form [name={field}]").fill(text)
    button(page, name).click()


def choose_expiry(page: Page, duration: str) -> None:
    page.locator("#expiry-form select").select_option("never" if duration == "never" else "after")
    if duration != "never":
        page.get_by_role("textbox", name="Duration").fill(duration)


def leave_siblings(cluster: InProcessCluster, key: str, *values: object) -> None:
    with cluster.client() as client:
        context = client.put(key, "old")
        for value in values:
            client.put(key, value, context=context)

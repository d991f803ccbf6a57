"""The console finds a change and shows its rows, in Chromium."""

import re
import time

import psycopg
import pytest
from selenium.webdriver import Keys

from tests.aws.browser import Browser
from tests.harness.console_http import link_of

pytestmark = pytest.mark.long

MARKUP = "<img src=x onerror=alert(1)>"

_CUT_OFF = """return [document.documentElement, ...document.querySelectorAll("#changes, #changes :is(div, pre)")]
    .filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.outerHTML.slice(0, 200))"""


@pytest.fixture
def browser(cluster, tmp_path):
    made = Browser(tmp_path)
    try:
        made.resize(1280, 1000)
        made.driver.get(link_of(cluster))
        made.one("#link.good")
        yield made
        assert [each for each in made.driver.get_log("browser") if each["source"] != "network"] == []
    finally:
        made.driver.quit()


@pytest.fixture
def session(cluster):
    with psycopg.connect(cluster.dsn, autocommit=True) as opened:
        opened.execute("CREATE TABLE lost (id int PRIMARY KEY, note text, updated_at timestamp, more text)")
        opened.execute(
            "INSERT INTO lost SELECT generate_series(1, 70), %s, now(), repeat('x', 900)", [MARKUP]
        )
        yield opened
        opened.execute("DROP TABLE IF EXISTS lost")
    for each in re.findall(r"before-undo-[\w-]+", cluster.must("snapshots")):
        cluster.must("snapshots", "delete", each)


def _choose(browser, time_s):
    local = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(time_s)) + f"{time_s % 1:.6f}"[1:5]
    choose = "arguments[0].value = arguments[1]; arguments[0].oninput()"
    browser.driver.execute_script(choose, browser.one("#moment"), local)


def _now_s(session):
    return float(
        session.execute("SELECT extract(epoch FROM clock_timestamp()) FROM pg_sleep(0.01)").fetchone()[0]
    )


def _check_page(browser, name):
    """Everything fits, and only the command has options."""
    browser.driver.execute_script("arguments[0].scrollIntoView()", browser.one("#changes"))
    browser.screenshot(name)
    assert browser.driver.execute_script(_CUT_OFF) == []
    assert not re.search(r"--\w", re.sub(r"sixfold undo .*", "", browser.one("#changes").text))


def test_a_deletion_between_inserts_is_found_and_shown(browser, session):
    browser.type("#when-sql", "SELEC", Keys.ENTER)
    browser.sees("#changes .bad", "syntax error")
    _choose(browser, _now_s(session))
    browser.type("#when-sql", "SELECT 1", Keys.ENTER)
    browser.sees("#changes .bad", "found no change")
    _check_page(browser, "no-change")

    for each in (
        "INSERT INTO lost VALUES (71)",
        "DELETE FROM lost WHERE id <= 60",
        "INSERT INTO lost VALUES (72)",
    ):
        session.execute(each)
    browser.type("#when-sql", "SELECT count(*), min(note) FROM lost", Keys.ENTER)
    browser.sees("#change-search", f"71, {MARKUP}")
    assert not re.search(r"[+-]\d\d:\d\d", browser.one("#changes table").text)  # the browser's time zone
    browser.sees("#change-search [aria-current]", "public.lost: 60 deleted")
    browser.sees("#change-rows", "public.lost 0 0 60")
    browser.sees("#change-rows", f"note = '{MARKUP}'")
    browser.sees("#change-rows", "Not shown: 10 more rows.")
    browser.sees("#undo-command", "sixfold undo --cluster main --transaction")
    _check_page(browser, "when")
    browser.press("Copy the command")
    browser.sees("#toasts", "command")

    browser.press("Trace")
    browser.sees("#change-rows", "Inserted public.lost (id = '72'")
    session.execute("DROP TABLE lost")
    browser.press("Compare with now")
    browser.sees("#changes", "public.lost (dropped) 0 0 70")
    _check_page(browser, "diff")

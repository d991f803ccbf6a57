"""The console finds a change and shows it, in Chromium."""

import re
import time

import pytest
from selenium.webdriver import Keys

from tests.aws.browser import Browser
from tests.harness.console_http import link_of

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.mark.long
def test_a_deletion_is_found_and_shown(cluster, tmp_path):
    cluster.must("sql", f"CREATE TABLE lost AS SELECT generate_series(1, 7) AS id, '{MARKUP}' AS note")
    before_s = time.time()
    cluster.must("sql", "DELETE FROM lost WHERE id > 4")
    browser = Browser(tmp_path)
    try:
        browser.driver.get(link_of(cluster))
        browser.one("#link.good")
        browser.type("#when-sql", "SELEC", Keys.ENTER)
        browser.sees("#changes .bad", "syntax error")

        choose = "arguments[0].value = arguments[1]; arguments[0].oninput()"
        local = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(before_s)) + f"{before_s % 1:.6f}"[1:5]
        browser.driver.execute_script(choose, browser.one("#moment"), local)
        browser.type("#when-sql", "SELECT count(*), min(note) FROM lost", Keys.ENTER)
        browser.sees("#changes", f"7, {MARKUP}")
        browser.sees("#changes", f"4, {MARKUP}")
        assert not re.search(r"[+-]\d\d:\d\d", browser.one("#changes table").text)  # the browser's time zone
        browser.screenshot("when")
        browser.press("Show what changed")
        browser.sees("#changes", "public.lost 0 0 3")
        browser.sees("#changes", "sixfold undo --cluster main --transaction")

        cluster.must("sql", "DROP TABLE lost")
        browser.press("Compare with now")
        browser.sees("#changes", "public.lost (dropped) 0 0 7")
        browser.screenshot("diff")
        assert [each for each in browser.driver.get_log("browser") if each["source"] != "network"] == []
    finally:
        browser.driver.quit()

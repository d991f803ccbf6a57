"""Drives Chromium as a user of the console does."""

import os
import shutil
from pathlib import Path

import pytest
from selenium import webdriver
from selenium.common.exceptions import ElementClickInterceptedException, StaleElementReferenceException
from selenium.webdriver import Keys
from selenium.webdriver.common.by import By
from selenium.webdriver.support.wait import WebDriverWait

from tests.harness.tools import lacks
from tests.harness.waiting import TIMEOUT_S

FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-sync",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--hide-scrollbars",
)

_REDRAWN = (StaleElementReferenceException, ElementClickInterceptedException)
"""The page is drawn each second, which may remove or move an element. Nothing was clicked then."""


class Browser:
    """A headless Chromium that can reach only loopback."""

    def __init__(self, profile: Path):
        if lacks("chromium", "chromedriver"):
            pytest.skip("needs chromium and chromedriver on PATH")
        chromium, driver = shutil.which("chromium"), shutil.which("chromedriver")
        assert chromium and driver, "chromium or chromedriver is missing"  # Selenium would download them
        options = webdriver.ChromeOptions()
        options.binary_location = chromium
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        for flag in (*FLAGS, f"--user-data-dir={profile}", *["--no-sandbox"] * (os.geteuid() == 0)):
            options.add_argument(flag)
        self.driver = webdriver.Chrome(options, webdriver.ChromeService(driver))
        self.resize(1360, 1000)

    def resize(self, width, height):
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def until(self, condition, what=""):
        wait = WebDriverWait(self.driver, TIMEOUT_S, 0.1, _REDRAWN)
        return wait.until(lambda _: condition(), what)

    def all(self, css):
        return self.driver.find_elements(By.CSS_SELECTOR, css)

    def one(self, css):
        return self.until(lambda: next((each for each in self.all(css) if each.is_displayed()), None), css)

    def sees(self, css, text):
        try:
            self.until(lambda: any(text in each.text for each in self.all(css)))
        except Exception:
            pytest.fail(f"no {text!r} in {css}; the page says:\n{self.one('body').text}")

    def press(self, name):
        """Click the button that has this label or text."""
        path = f'//button[@aria-label="{name}" or (not(@aria-label) and .="{name}")][not(@disabled)]'

        def clicked():
            self.driver.execute_script("document.getElementById('toasts').replaceChildren()")
            if buttons := self.driver.find_elements(By.XPATH, path):
                buttons[0].click()
            return buttons

        self.until(clicked, name)

    def confirm(self, name=""):
        if name:
            self.type("dialog input", name)
        self.one("#confirm").click()
        self.until(lambda: not self.all("dialog[open]") or self.all("dialog .notice")[0].text)
        return self.all("dialog .notice")[0].text

    def type(self, css, *keys):
        self.one(css).clear()
        self.one(css).send_keys(*keys)

    def run_sql(self, statement, expected):
        self.type("#statement", statement, Keys.CONTROL, Keys.ENTER)
        self.sees("#results", expected)

    def choose(self, name):
        self.one(f'#tree [data-key="{name}"] > a').send_keys(Keys.ENTER)
        self.sees("#summary h1", name)

    def open_page(self, title):
        tab = self.until(lambda: next((each for each in self.all("#tabs a") if each.text == title), None))
        tab.send_keys(Keys.ENTER)
        self.sees("#tabs [aria-current]", title)

    def screenshot(self, name):
        """Into the folder that SIXFOLD_SCREENSHOTS names, if it is set."""
        if folder := os.environ.get("SIXFOLD_SCREENSHOTS"):
            self.driver.save_screenshot(f"{folder}/{name}.png")

"""Use the storefront in a browser."""

from collections.abc import Callable
from typing import Any

import pytest
from selenium.common.exceptions import WebDriverException
from selenium.webdriver import Chrome, Keys
from selenium.webdriver.common.by import By
from selenium.webdriver.support.expected_conditions import staleness_of
from selenium.webdriver.support.ui import Select, WebDriverWait

WAIT_S = 120


class Tab:
    def __init__(self, browser: Chrome, url: str) -> None:
        self.browser, self.url = browser, url

    @property
    def text(self) -> str:
        return self.find("main").text

    def find(self, selector: str) -> Any:
        return self.browser.find_element(By.CSS_SELECTOR, selector)

    def wait(self, condition: Callable[[Any], object], what: str) -> None:
        wait = WebDriverWait(self.browser, WAIT_S, 0.1, [WebDriverException])
        try:
            wait.until(condition)
        except WebDriverException:
            pytest.fail(f"waited in vain for {what}: {self.text}")

    def expect(self, text: str) -> None:
        """Wait for a text, and check that the page fits the window."""
        self.wait(lambda _: text in self.text, text)
        overflow = "return document.documentElement.scrollWidth - window.innerWidth"
        assert self.browser.execute_script(overflow) <= 0, self.browser.current_url

    def open(self, path: str, text: str) -> None:
        """Reload until the page has a text."""
        self.wait(lambda _: self.browser.get(self.url + path) or text in self.text, text)
        self.expect(text)

    def press(self, label: str, text: str, /, **typed: str) -> None:
        """Fill in fields, press a button or link, and wait for the next page."""
        for name, value in typed.items():
            field = self.find(f"main [name={name}]")
            if field.tag_name == "select":
                Select(field).select_by_value(value)
                continue
            if field.get_attribute("type") != "file":
                field.clear()
            field.send_keys(value)
        kinds = "self::button or self::a or self::summary"
        path = f"//main//*[{kinds}][starts-with(normalize-space(), '{label}')]"
        control = self.browser.find_element(By.XPATH, path)
        is_disclosure = control.tag_name == "summary"
        control.click()
        if not is_disclosure:
            self.wait(staleness_of(control), f"the page after {label}")
        self.expect(text)

    def change_setting(self, name: str, value: str) -> None:
        self.open("/staff/settings", name)
        field = self.find(f"[action$='{name}'] [name=value]")
        field.clear()
        field.send_keys(value, Keys.ENTER)
        self.expect("are saved")

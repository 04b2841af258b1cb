"""A wait in the browser survives a change of page."""

from tests.support.required import requires
from tests.support.services.browser import Browser


def test_wait_continues_on_the_next_page_if_the_first_is_replaced_before_it_answers(tmp_path, monkeypatch):
    requires("chromium")
    (tmp_path / "first.html").write_text("first")
    (tmp_path / "second.html").write_text("second")
    with Browser(tmp_path) as browser:
        browser.open((tmp_path / "first.html").as_uri(), width=800, height=600)
        browser.until("document.body?.innerText === 'first'")
        ask = browser.ask
        # With this option, Chromium does not answer until the promise settles, which it never does.
        monkeypatch.setattr(browser, "ask", lambda method, **parameters: ask(method, **parameters, awaitPromise=True))
        browser.until("location.hash === '#second' || new Promise(() => location.replace('second.html#second'))")
        browser.until("document.body?.innerText === 'second'")

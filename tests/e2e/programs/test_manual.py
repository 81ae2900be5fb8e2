"""The manual's site in a real browser, served on the loopback interface. Needs no machines."""

from __future__ import annotations

import functools
import http.server
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.support import browser
from tests.e2e.support.harness import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ROOT = Path(__file__).parents[3]
SITE = ROOT / "build/site"
RESULTS = "[...document.querySelectorAll('.md-search-result__link')].map(link => link.pathname + link.hash)"
SCROLLING = """[...document.querySelectorAll('html, pre > code')]
    .filter(block => block.scrollWidth > block.clientWidth).map(block => block.innerText.slice(0, 80))"""
SEARCHES = {
    "--dry-run": "/flags.html#index-of-flags",
    "--bundle": "/flags.html#index-of-flags",
    "--control-plane-endpoint": "/flags.html#index-of-flags",
    "--token-ttl=2h": "/flags.html#index-of-flags",
    "--from": "/flags.html#index-of-flags",
    "KUBEBOOT_TOKEN_TTL": "/flags.html#index-of-flags",
    "KUBEBOOT_NO_PROGRESS": "/flags.html#variables-without-a-flag",
    "token create": "/commands.html#kubeboot-token-create",
    "uninstall": "/install.html#uninstall-kubeboot",
    "air-gapped": "/offline.html",
}


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    subprocess.run([ROOT / ".ci/docs"], check=True)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(SITE))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def tab() -> Iterator[browser.Tab]:
    with browser.tab("about:blank", "1366,900") as opened:
        yield opened


def load(tab: browser.Tab, url: str) -> None:
    tab.call("Page.navigate", url=url)
    is_loaded = f"location.href == '{url}' && document.readyState == 'complete'"
    eventually(url, 60, lambda: tab.evaluate(is_loaded), every=0.1)


def search(tab: browser.Tab, query: str) -> list[str]:
    """Replace the text in the search field, and return the links of the results."""
    tab.evaluate("document.forms.search.query.focus(); document.forms.search.query.select()")
    tab.evaluate("document.querySelector('.md-search-result__list').replaceChildren()")
    tab.call("Input.insertText", text=query)
    tab.call("Input.dispatchKeyEvent", type="keyUp")
    eventually(f"results for {query}", 60, lambda: tab.evaluate(RESULTS), every=0.1)
    return list(tab.evaluate(RESULTS))


def test_the_search_finds_flags_variables_and_common_words(
    tab: browser.Tab, address: str, tmp_path: Path
) -> None:
    load(tab, f"{address}/commands.html")
    tab.draw(tmp_path / "commands.png")
    first = {query: search(tab, query)[:4] for query in SEARCHES}
    search(tab, "--token-ttl")
    tab.draw(tmp_path / "search.png")
    assert {query: links for query, links in first.items() if SEARCHES[query] not in links} == {}


def test_no_code_block_scrolls_sideways(tab: browser.Tab, address: str, tmp_path: Path) -> None:
    for page in sorted(SITE.glob("*.html")):
        load(tab, f"{address}/{page.name}")
        if page.stem in ("index", "flags"):
            tab.draw(tmp_path / f"{page.stem}.png")
        assert (tab.evaluate("innerWidth"), tab.evaluate(SCROLLING)) == (1366, []), page.name


def test_the_copy_button_of_an_example_copies_only_its_commands(tab: browser.Tab, address: str) -> None:
    load(tab, f"{address}/quick-start.html")
    button = "document.querySelector('code > b').closest('pre').querySelector('[data-clipboard-target]')"
    eventually("the copy button", 60, lambda: tab.evaluate(f"{button} != null"), every=0.1)
    tab.evaluate("document.addEventListener('copy', event => { window.copied = event.target.value })")
    tab.call("Runtime.evaluate", expression=f"{button}.click()", userGesture=True)
    assert tab.evaluate("copied").splitlines() == [
        "kubeboot up --control-plane ops@10.0.0.11 \\",
        "  --worker ops@10.0.0.12 --worker ops@10.0.0.13",
    ]

"""docs/examples/flask, served by Flask on a cluster."""

import runpy
from pathlib import Path

import flask
import pytest

from dynamo_node import ThreadedCluster

EXAMPLE = Path(__file__).parents[4] / "docs/examples/flask/app.py"


@pytest.mark.slow
@pytest.mark.usefixtures("patient_nodes")
def test_a_session_lasts_until_its_expiry_or_a_logout(monkeypatch):
    with ThreadedCluster() as cluster:
        monkeypatch.setenv("DYNAMO_URL", f"dynamo://{cluster.seeds}?timeout_ms=20000")
        example = runpy.run_path(str(EXAMPLE))
        app, sessions = example["app"], example["sessions"]
        with example["db"]:
            browser = app.test_client()
            browser.set_cookie("session", "x" * 3000)
            assert [browser.get("/").text for _ in range(3)] == ["1", "2", "3"]
            for _ in range(2):  # a read extends the session
                cluster.advance_clock("7h")
                assert browser.get("/visits").text == "3"
            cluster.advance_clock("13h")
            assert browser.get("/").text == "1"
            cookie = browser.get_cookie("session").value
            assert [cookie in key for key in sessions] == [False]
            cluster.stop("n2")
            with app.test_request_context(headers={"Cookie": f"session={cookie}"}):
                flask.session["visits"] += 1
                browser.post("/logout")
                app.process_response(flask.Response())  # a save after the logout
            browser.set_cookie("session", cookie)
            assert browser.get("/").text == "1"


@pytest.mark.slow
@pytest.mark.usefixtures("patient_nodes")
def test_any_cookie_starts_a_session(monkeypatch):
    with ThreadedCluster(1) as cluster:
        monkeypatch.setenv("DYNAMO_URL", f"dynamo://{cluster.seeds}?timeout_ms=20000")
        example = runpy.run_path(str(EXAMPLE))
        with example["db"]:
            browser = example["app"].test_client(use_cookies=False)
            for cookie in "", "x" * 5000, "caf\xc3\xa9", "\xff\xfe", '"\\377"':
                headers = {"Cookie": f"session={cookie}"}
                assert browser.get("/", headers=headers).text == "1"
                assert browser.post("/logout", headers=headers).text == "logged out"

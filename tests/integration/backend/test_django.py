"""Follows docs/django.md in a new project, beside `presence serve`."""

import contextlib
import json
import sqlite3
from datetime import UTC, datetime
from http.client import HTTPConnection

import pytest
from standardwebhooks import Webhook

from presence_actors import UsageError
from presence_actors.client.blocking import connect
from tests.integration.examples.reader import Reader, code_blocks
from tests.integration.polling import until

pytestmark = [pytest.mark.sockets, pytest.mark.long]

#: Logs in the users 1 and 2, who share a group, and 3. Prints their cookies.
_LOG_IN = """
from django.contrib.auth.models import Group, User
from django.test import Client
for name in ("ann", "ben", "cho"):
    browser = Client()
    browser.force_login(User.objects.create(username=name))
    print("sessionid=" + browser.cookies["sessionid"].value)
Group.objects.create(name="team").user_set.add(1, 2)
"""
_LOG_OUT = """
from django.contrib.auth import logout
urlpatterns += [path("online/out", lambda request: logout(request) or online.HttpResponse("out"))]
"""
_LOGIN_REQUIRED = "django.contrib.auth.middleware.LoginRequiredMiddleware"


@pytest.fixture
def reader(tmp_path):
    pytest.importorskip("django", reason="needs Django: make test-recipes")
    serve, add_app, *files, run, _page = code_blocks("docs/django.md")
    with Reader(tmp_path) as reader:
        reader.runs("python -m django startproject mysite .")
        reader.starts(serve, ready="ws://")
        reader.runs(add_app)
        for block in files:
            reader.saves(block.split()[1], block)
        reader.saves("mysite/settings.py", f"MIDDLEWARE += [{_LOGIN_REQUIRED!r}]\n")
        reader.saves("mysite/urls.py", _LOG_OUT)
        reader.starts(run, ready="Quit the server")
        yield reader


def test_colleagues_see_each_other_and_the_model_keeps_the_newest_status(reader):
    def ask(view, body=None, **headers):
        with contextlib.closing(HTTPConnection("127.0.0.1", reader.app_port)) as http:
            http.request("POST" if body else "GET", f"/online/{view}", body, headers)
            answer = http.getresponse()
            return answer.read().decode() if answer.status == 200 else answer.status

    def stored():
        with contextlib.closing(sqlite3.connect(reader.folder / "db.sqlite3")) as database:
            return dict(database.execute("SELECT user_id, status FROM online_presence"))

    def report_late(user, namespace="default", number=1):
        data = {"namespace": namespace, "user": user, "status": "dnd", "previous": "online"}
        body = json.dumps({"type": "presence.status", "data": data | {"number": number, "at": 1}})
        now, signer = datetime.now(UTC), Webhook((reader.folder / "hook.key").read_text().strip())
        headers = {
            "id": "1",
            "timestamp": int(now.timestamp()),
            "signature": signer.sign("1", now, body),
        }
        return ask("webhook", body, **{f"webhook-{name}": one for name, one in headers.items()})

    reader.saves("log_in.py", _LOG_IN)
    ann, ben, cho = reader.runs("python manage.py shell < log_in.py").split()[-3:]
    assert ask("token") == ask("permit") == ask("webhook", "{}") == 401
    url = f"ws://127.0.0.1:{reader.port}"
    with connect(url, ask("token", Cookie=ann)), connect(url, ask("token", Cookie=ben)) as client:
        until(lambda: stored() == {1: "online", 2: "online"}, within_s=10, what="both are online")
        permit = ask("permit", Cookie=ben)
        assert client.watch(["1"], permit=permit).statuses["1"].status == "online"
        with pytest.raises(UsageError, match="2 may not watch user:3"):
            client.watch(["3"], permit=permit)
        assert ask("out", Cookie=ann) == "out"
        until(lambda: stored() == {1: "offline", 2: "online"}, within_s=10, what="ann is out")
    until(lambda: stored() == {1: "offline", 2: "offline"}, within_s=10, what="both have left")
    assert report_late("1") == report_late("99") == report_late("viewer") == 204
    assert report_late("1", namespace="staging", number=2**60) == 204
    assert stored() == {1: "offline", 2: "offline"}
    assert isinstance(ask("permit", Cookie=cho), str), "a user without a group gets a permit too"

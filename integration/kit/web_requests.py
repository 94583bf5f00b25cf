"""Sends requests to the web port."""

import base64
import re
import urllib.error
import urllib.request

from integration import DEADLINE_S


def asker(server):
    port = re.search(r"administrative HTTP connections on port (\d+)", server.output)[1]

    def ask(path, data=None, password=None, user="admin"):
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data=data)
        if password is not None:
            token = base64.b64encode(f"{user}:{password}".encode()).decode()
            request.add_header("Authorization", f"Basic {token}")
        with urllib.request.urlopen(request, timeout=DEADLINE_S) as answer:
            return answer.read()

    return ask

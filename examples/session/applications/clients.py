"""Runs twenty clients of one application: `clients.py APPLICATION URL ROUND`.

Each client adds one item and reads it back. An unexpected response is an error.
"""

import base64
import json
import re
import sys
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Callable, Optional

CLIENTS = 20


class Client:
    """A browser with its own cookies."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        self.headers: dict[str, str] = {}

    def fetch(self, path: str, body: Optional[bytes] = None, method: Optional[str] = None) -> str:
        request = urllib.request.Request(self.url + path, body, self.headers, method=method)
        with self.opener.open(request, timeout=120) as response:
            return str(response.read().decode())

    def submit(self, page: str, token: str, values: dict[str, str]) -> str:
        """Loads a form, and submits it with its CSRF token."""
        match = re.search(f'name="{token}" value="([^"]+)"', self.fetch(page))
        assert match, f"{page} has no form"
        return self.fetch(page, urllib.parse.urlencode({token: match[1], **values}).encode())

    def send(self, method: str, path: str, value: object) -> str:
        self.headers["Content-Type"] = "application/json"
        return self.fetch(path, json.dumps(value).encode(), method)


def django(client: Client, name: str) -> str:
    login = {"username": "admin", "password": "admin", "next": "/admin/auth/group/"}
    client.submit("/admin/login/", "csrfmiddlewaretoken", login)
    return client.submit("/admin/auth/group/add/", "csrfmiddlewaretoken", {"name": name})


def notes(client: Client, name: str) -> str:
    client.send("POST", "/notes", {"title": name})
    return client.fetch("/notes")


def kinto(client: Client, name: str) -> str:
    client.headers["Authorization"] = "Basic " + base64.b64encode(f"{name}:x".encode()).decode()
    bucket = f"/v1/buckets/{name}"
    for tries_left in reversed(range(CLIENTS)):
        try:
            client.send("PUT", bucket, {})
            break
        except urllib.error.HTTPError as error:
            # Kinto asks for a retry when two buckets are created in one millisecond.
            if error.code != 409 or not tries_left:
                raise
    client.send("PUT", f"{bucket}/collections/notes", {})
    client.send("POST", f"{bucket}/collections/notes/records", {"data": {"title": name}})
    return client.fetch(f"{bucket}/collections/notes/records")


def trac(client: Client, name: str) -> str:
    ticket = {"field_summary": name, "field_reporter": name, "submit": "Create ticket"}
    return client.submit("/newticket", "__FORM_TOKEN", ticket)


def miniflux(client: Client, name: str) -> str:
    """Uses only the API. The pages list their security policy in Go's map order, and so differ."""
    client.headers["Authorization"] = "Basic " + base64.b64encode(b"admin:for-development").decode()
    key = json.loads(client.send("POST", "/v1/api-keys", {"description": name}))
    client.headers = {"X-Auth-Token": key["token"]}
    client.send("POST", "/v1/categories", {"title": name})
    return client.fetch("/v1/categories")


def main() -> None:
    application, url, number = sys.argv[1:]
    visits: list[Callable[[Client, str], str]] = [django, kinto, trac, miniflux]
    visit = next((it for it in visits if it.__name__ == application), notes)
    names = [f"item-{number}-{client}" for client in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as threads:
        for name, page in zip(names, threads.map(lambda it: visit(Client(url), it), names)):
            assert name in page, f"{name} is missing from: {page[:2000]}"


if __name__ == "__main__":
    main()

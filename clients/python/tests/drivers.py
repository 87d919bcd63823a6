"""Gives the three drivers one interface, so that each test runs with all of them."""

import asyncio
import contextlib
import ssl

import httpx
import requests

import quorate_client.httpx as with_httpx
import quorate_client.requests as with_requests


class Httpx(contextlib.AbstractContextManager):
    exchange_of = staticmethod(with_httpx.exchange_of)
    Error, ConnectError, Timeout = httpx.TransportError, httpx.ConnectError, httpx.TimeoutException

    def __init__(self, service, authority=None):
        inner = httpx.HTTPTransport(verify=trusting(authority))
        self.transport = with_httpx.QuorateTransport(service, inner)
        self.client = httpx.Client(transport=self.transport, follow_redirects=True)

    def request(self, method, url, headers=None, body=None, timeout=None):
        return self.client.request(method, url, headers=headers, content=body, timeout=timeout)

    def settle(self, response):
        return self.transport.settle(response)

    def __exit__(self, *_):
        self.client.close()


class AsyncHttpx(Httpx):
    def __init__(self, service, authority=None):
        self.loop = asyncio.new_event_loop()
        inner = httpx.AsyncHTTPTransport(verify=trusting(authority))
        self.transport = with_httpx.AsyncQuorateTransport(service, inner)
        self.client = httpx.AsyncClient(transport=self.transport, follow_redirects=True)

    def request(self, method, url, headers=None, body=None, timeout=None):
        async def stream():
            for chunk in body:
                yield chunk

        sent = body if body is None or isinstance(body, (bytes, str)) else stream()
        return self.loop.run_until_complete(super().request(method, url, headers, sent, timeout))

    def settle(self, response):
        return self.loop.run_until_complete(self.transport.settle(response))

    def __exit__(self, *_):
        self.loop.run_until_complete(self.client.aclose())
        self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        self.loop.close()


class Requests(contextlib.AbstractContextManager):
    exchange_of = staticmethod(with_requests.exchange_of)
    Error, Timeout = requests.RequestException, requests.Timeout
    ConnectError = requests.ConnectionError

    def __init__(self, service, authority=None):
        self.adapter = with_requests.QuorateAdapter(service)
        self.client = self.adapter.mount(requests.Session())
        self.client.trust_env, self.client.verify = False, authority or True

    def request(self, method, url, headers=None, body=None, timeout=None):
        return self.client.request(method, url, headers=headers, data=body, timeout=timeout)

    def settle(self, response):
        return self.adapter.settle(response)

    def __exit__(self, *_):
        self.client.close()


def trusting(authority):
    """Returns a context without the system's authorities, which take long to load."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if authority:
        context.load_verify_locations(authority)
    return context


DRIVERS = Httpx, AsyncHttpx, Requests

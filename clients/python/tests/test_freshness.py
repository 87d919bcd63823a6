"""Tests that no response is older than the caller's `after=N`, or than its own redirected write."""

import pytest

from group_vectors import bundle, prove_in, tenant_in
from mocks import header
from quorate_client import Policy, QuorateError, Request, Service, Signer, verify
from quorate_client.fetch import fail_over, fetch_verified
from quorate_client.request import from_library
from quorum import LOG, POLICY, prove, public, refuse

READ, DIFFERS = b"quorate-read", "index-differs"
OWN_KEY = {"Idempotency-Key": "mine"}
REPEATED = [(b"first-answer", b"1"), (b"quorate-covers", b"first-answer")]


def site(redirects=None):
    """Orders every request as entry 4. `redirects` maps a path to a status and a location."""

    def answer(request):
        status, location = (redirects or {}).get(request.path, (200, b"/"))
        return prove(request, status, [(b"location", location)], index=4)

    return answer


def code_of(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except QuorateError as error:
        return error.code
    return None


@pytest.mark.parametrize(("option", "value", "sent", "code"), [
    ("current", "after=4", b"current", None), ("after=4", "after=1", b"after=4", None),
    ("current", "after=5", b"current", DIFFERS), ("after=5", "current", b"current", DIFFERS),
    ("after=1", "after=5", b"after=5", DIFFERS), (None, "after=5", b"after=5", DIFFERS),
])
def test_neither_option_nor_header_weakens_the_other(connect, mock, option, value, sent, code):
    gateway = mock(site())
    driver = connect(Service(POLICY, gateway.url, read=option))
    assert code_of(driver.request, "GET", gateway.url, {"QUORATE-read": value}) == code
    assert header(gateway.requests[0], READ) == sent


def test_the_floor_holds_for_an_ordered_read_but_not_for_a_write(connect, mock):
    url, signer = mock(site()).url, Signer(public(LOG), LOG.sign)
    for read, code in ("after=4", None), ("after=5", DIFFERS):
        driver = connect(Service(POLICY, url, read=read))
        assert code_of(driver.request, "HEAD", url, OWN_KEY) == code
        assert code_of(driver.request, "GET", url, body=b"tea") == code
        assert code_of(driver.request, "PUT", url) is None
        signing = connect(Service(POLICY, url, signer=signer))
        assert code_of(signing.request, "GET", url, {"Quorate-Read": read}) == code


def test_a_finished_request_is_ordered_and_keeps_its_floor(mock):
    gateway = mock(site())
    for read, code in (b"after=4", None), (b"after=5", DIFFERS), (b"after", "read-malformed"):
        request = Request(b"GET", b"/", b"?", [(READ, read)])
        assert code_of(fail_over, [gateway.url], POLICY, request, 120) == code
    assert [header(it, READ) for it in gateway.requests] == [b"", b""]


def test_a_repeated_response_counts_as_its_first_entry(mock):
    url = mock(lambda request: prove(request, fields=REPEATED, index=4)).url
    options = {"fields": [(b"Idempotency-Key", b"mine")], "accept_first_answer": True}
    for read, code in ("after=1", None), ("after=2", DIFFERS):
        assert code_of(fetch_verified, url, POLICY, read=read, **options) == code


def test_a_repeated_header_is_refused_even_if_one_value_is_empty():
    fields = [(READ, b""), (b"Quorate-Read", b"current")]
    assert code_of(from_library, b"GET", b"/", fields, b"") == "read-malformed"


def test_the_offline_verifier_compares_a_well_formed_floor():
    for method, values, fields, code in [
        (b"GET", [b"after=4"], [], None), (b"GET", [b"after=5"], [], DIFFERS),
        (b"HEAD", [b" after=5"], [], DIFFERS), (b"PUT", [b"after=5"], [], None),
        (b"GET", [b"after=05"], [], None), (b"GET", [b"after=5"] * 2, [], None),
        (b"GET", [b"after=2"], REPEATED, DIFFERS), (b"GET", [b"after=2"], REPEATED[:1], None),
    ]:
        request = Request(method, b"/", b"?", [(b"Quorate-Read", it) for it in values])
        assert code_of(verify, POLICY, request, prove(request, fields=fields, index=4)) == code


@pytest.mark.parametrize(("method", "status"), [("POST", 303), ("GET", 307), ("HEAD", 308)])
def test_each_redirected_read_gets_a_random_key(connect, mock, method, status):
    gateway = mock(site({b"/": (status, b"/a"), b"/a": (307, b"/b")}))
    driver = connect(Service(POLICY, gateway.url))
    for _ in range(2):
        assert driver.exchange_of(driver.request(method, gateway.url, OWN_KEY)).retry_key == b"mine"
    assert (gateway.keys[::3], len(set(gateway.keys))) == (["mine"] * 2, 5)


def test_a_read_that_returns_to_its_start_gets_a_random_key(connect, mock):
    answers = [site({b"/": (302, b"/a")}), site({b"/a": (302, b"/")}), lambda _: refuse(400, "no")]
    gateway = mock(lambda request: answers.pop(0)(request))
    with pytest.raises(QuorateError) as caught:
        connect(Service(POLICY, gateway.url)).request("GET", gateway.url, OWN_KEY)
    assert (caught.value.idempotency_key, len(set(gateway.keys))) == ("mine", 3)


def test_the_reads_after_a_write_are_current_and_keep_the_floor(connect, mock):
    gateway = mock(site({b"/": (303, b"/a"), b"/a": (302, b"/b")}))
    driver = connect(Service(POLICY, gateway.url, read="after=1"))
    driver.request("POST", gateway.url)
    assert [header(it, READ) for it in gateway.requests] == [b"", b"current", b"current"]
    assert code_of(driver.request, "POST", gateway.url, {"Quorate-Read": "after=5"}) == DIFFERS


def test_the_floor_holds_only_in_the_group_of_the_first_request(connect, mock):
    home, other = (f"/shops/{tenant_in(it)}" for it in ("g0", "g1"))
    hops = [("g0", 4, other), ("g1", 1, f"{other}/a"), ("g1", 2, f"{home}/a"), ("g0", 2, "")]

    def answer(request):
        group, index, location = hops.pop(0)
        fields = [(b"location", location.encode())]
        return prove_in(group, request, status=302 if hops else 200, fields=fields, index=index)

    url = mock(answer).url
    driver = connect(Service(Policy(bundle("g0 g1").encode()), url, read="after=4"))
    assert (code_of(driver.request, "GET", url + home), hops) == (DIFFERS, [])

"""Tests `watch` against gateways that are honest, old, down or Byzantine."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from group_vectors import BY_PATH, RULES, bundle, tenant_in
from mocks import CLOSED, forge, header
from quorate_client import NotVerified, Policy, Response, Service
from quorum import LOG, ORIGIN, POLICY, TEXT, public, refuse, vkey
from watched import CHECKPOINT, Log, head, polls_in, prove_read, reads_in

NEVER_S, TIMEOUT_S, INTERVAL_S = 600, 0.6, 0.05


@pytest.fixture
def log():
    return Log()


@pytest.fixture
def gateway(mock, log):
    def start(signal=log.signal, read=log.read):
        return mock(lambda request: (signal if request.path == CHECKPOINT else read)(request))

    return start


def watch(*gateways, timeout=TIMEOUT_S, policy=POLICY, path="/tea", **options):
    """Returns the states after the first one."""
    urls = [getattr(it, "url", it) for it in gateways]
    service = Service(policy, urls, **{"hedge_after": NEVER_S, **options})
    states = service.watch(path, timeout=timeout, interval=INTERVAL_S)
    assert next(states).body == b"a"
    return states


def later(seconds, function, *arguments):
    threading.Timer(seconds, function, arguments).start()


def hang(_):
    time.sleep(5)
    return []


def forged(log):
    def read(request):
        response = log.read(request)
        forge("", response)
        return response

    return read


def gaps(times):
    return [second - first for first, second in zip(times, times[1:])]


def test_a_signal_causes_a_read_and_only_a_change_is_yielded(log, gateway):
    honest = gateway()
    states = watch(honest, timeout=NEVER_S)
    log.append(b"a")
    later(0.5, log.append, b"b", b"c")
    assert next(states).body == b"c"
    reads = reads_in(honest.requests)
    assert (reads[0], reads[-1]) == (b"current", b"after=3")
    assert polls_in(honest.requests)[0] == b"?after=1"
    assert len(set(honest.keys) - {""}) == len(reads)


def test_reads_keep_their_interval(log, gateway):
    states, start = watch(gateway(), timeout=NEVER_S), time.monotonic()
    for value in b"b", b"c", b"d", b"e", b"f":
        log.append(value)
        assert next(states).body == value
    assert time.monotonic() - start >= 4 * INTERVAL_S


@pytest.mark.parametrize("signal", [
    lambda _: head(1), lambda _: refuse(404, "not-found"), lambda _: refuse(429, "busy"),
    lambda _: Response(200, [], b"\xff"), lambda _: [], hang,
], ids=["old", "no page", "busy", "garbage", "broken", "hanging"])
def test_without_signals_each_timeout_has_a_current_read_at_the_next_gateway(log, gateway, signal):
    first, second = gateway(signal), gateway(signal)
    states = watch(first, second)
    log.append(b"b")
    assert next(states).body == b"b"
    assert reads_in(first.requests) == reads_in(second.requests) == [b"current"]
    assert len(polls_in(first.requests + second.requests)) <= 8


def test_the_next_gateway_signals_when_one_dies(log, gateway):
    dying, honest = gateway(lambda _: []), gateway()
    states = watch(dying, CLOSED, honest, timeout=NEVER_S)
    log.append(b"b")
    assert (next(states).body, reads_in(honest.requests)) == (b"b", [b"after=1"])


def test_an_absurd_size_reaches_no_other_gateway_and_costs_one_entry_per_timeout(log, gateway):
    byzantine, honest = gateway(lambda _: head(1 << 62)), gateway()
    states = watch(byzantine, honest)
    later(4 * TIMEOUT_S, log.append, b"b")
    assert next(states).body == b"b"
    sizes = [it.partition(b"=")[2] for it in reads_in(honest.requests) + polls_in(honest.requests)]
    assert max(int(it or 0) for it in sizes) <= len(log.values)
    assert log.ordered_at
    assert all(gap >= TIMEOUT_S for gap in gaps(log.ordered_at))


def test_a_single_gateway_that_always_signals_costs_one_entry_per_timeout(log, gateway):
    states = watch(gateway(lambda _: head(len(log.values) + 5)))
    later(3 * TIMEOUT_S, log.append, b"b")
    assert next(states).body == b"b"
    assert log.ordered_at
    assert all(gap >= TIMEOUT_S for gap in gaps(log.ordered_at))


def test_signals_of_old_states_do_not_extend_the_timeout(log, gateway):
    def oldest(request):
        index = int(header(request, b"quorate-read").partition(b"=")[2] or 0)
        return prove_read(request, log.values[index], index)

    slow = gateway(lambda request: head(int(request.query[7:]) + 1), oldest)
    honest = gateway()
    states = watch(slow, honest)
    log.append(*[b"a"] * 10_000, b"b")
    assert (next(states).body, reads_in(honest.requests)) == (b"b", [b"current"])


@pytest.mark.parametrize("fault", ["forged", "busy", "hanging"])
def test_a_failed_read_is_followed_by_a_current_one_at_the_next_gateway(log, gateway, fault):
    failing = {"forged": forged(log), "busy": lambda _: refuse(503, "busy"), "hanging": hang}[fault]
    first = gateway(read=lambda it: (failing if len(log.values) > 1 else log.read)(it))
    honest = gateway()
    states = watch(first, honest)
    log.append(b"b")
    assert (next(states).body, reads_in(honest.requests)) == (b"b", [b"current"])
    assert len(reads_in(first.requests)) <= 2


def test_an_older_state_is_never_yielded(log, gateway):
    answers = [(b"a", 5), (b"old", 4), (b"b", 6)]
    states = watch(gateway(hang, lambda request: prove_read(request, *answers.pop(0))))
    assert next(states).body == b"b"


def test_a_whole_timeout_follows_an_ordered_read(log, gateway):
    ordering = gateway(read=log.order)
    states = watch(ordering)
    for value in b"b", b"c":
        log.append(value)
        assert next(states).body == value
    assert all(gap >= TIMEOUT_S / 2 for gap in gaps(log.ordered_at))
    assert (len(log.ordered_at), polls_in(ordering.requests)) == (3, [])


def test_the_pause_after_ordered_reads_doubles_until_the_program_is_back(log, gateway):
    def read(request):
        is_restarting = len(log.values) > 1 and len(log.ordered_at) < 4
        return log.order(request) if is_restarting else log.read(request)

    states = watch(gateway(read=read), timeout=NEVER_S)
    for value in b"b", b"c", b"d", b"e", b"f":
        log.append(value)
        assert next(states).body == value
    assert gaps(log.ordered_at)[2] >= 3 * INTERVAL_S


def test_two_idle_watchers_add_nothing_to_the_log_once_the_program_is_back(log, gateway):
    def read(request):
        is_restarting = len(log.values) > 1 and len(log.ordered_at) < 3
        return log.order(request) if is_restarting else log.read(request)

    watchers = [watch(gateway(read=read)) for _ in range(2)]
    log.append(b"b")
    assert [next(states).body for states in watchers] == [b"b", b"b"]
    later(2 * TIMEOUT_S, log.append, b"c")
    with ThreadPoolExecutor() as pool:
        assert [state.body for state in pool.map(next, watchers)] == [b"c", b"c"]
    assert len(log.ordered_at) == 3


def test_reads_that_get_429_after_a_signal_are_repeated_after_a_pause(log, gateway):
    refused_at = []

    def read(request):
        if len(log.values) == 1 or len(refused_at) == 4:
            return log.read(request)
        refused_at.append(time.monotonic())
        return refuse(429, "busy")

    states = watch(gateway(read=read), timeout=NEVER_S)
    log.append(b"b")
    assert next(states).body == b"b"
    assert refused_at[3] - refused_at[0] >= 2 * INTERVAL_S


def test_a_watcher_outlasts_an_outage_even_if_a_byzantine_gateway_remains(log, gateway):
    is_up = threading.Event()
    honest = gateway(hang, lambda request: log.read(request) if is_up.is_set() else [])
    is_up.set()
    states = watch(honest, gateway(hang, forged(log)), CLOSED)
    is_up.clear()
    log.append(b"b")
    later(3 * TIMEOUT_S, is_up.set)
    assert next(states).body == b"b"
    assert len(honest.requests) < 20


def test_it_raises_if_every_gateway_fails_permanently(log, gateway):
    with pytest.raises(NotVerified):
        watch(gateway(read=forged(log)), gateway(read=forged(log)))


@pytest.mark.parametrize("options", [
    {"timeout": 0}, {"interval": float("nan")}, {"url": "http://other.example/"},
    {"fields": [(b"Idempotency-Key", b"mine")]}, {"fields": [(b"Quorate-Read", b"current")]},
])
def test_an_invalid_argument_raises_at_once(options):
    with pytest.raises(ValueError):
        Service(POLICY, CLOSED).watch(**{"url": "/", **options})


def test_only_a_gateway_of_the_tenants_group_signals(gateway):
    own, other = Log(ORIGIN + b"/g0"), Log(ORIGIN + b"/g1")
    other.append(*[b"x"] * 9)
    keys = TEXT.replace(vkey(ORIGIN, 1, public(LOG))[1], vkey(own.origin, 1, public(LOG))[1])
    policy = Policy(bundle("g0 g1", g0=keys.decode().replace(RULES, RULES + BY_PATH)).encode())
    foreign, home = gateway(other.signal, own.read), gateway(own.signal, own.read)
    states = watch(foreign, home, timeout=NEVER_S, policy=policy, path=f"/shops/{tenant_in('g0')}")
    later(0.3, own.append, b"b")
    assert (next(states).body, reads_in(home.requests)) == (b"b", [b"after=1"])
    assert polls_in(foreign.requests) == [b"?"]

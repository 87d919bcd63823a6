"""The stories of both outbox libraries. `OUTBOX_PROGRAM` is program.py or program.mjs."""

import json
import os
import re
import subprocess
import sys
import threading
import time
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

import pytest
from standardwebhooks.webhooks import Webhook, WebhookVerificationError

from service import HOUR, MINUTE, SECOND, SECRET, Service, at, call

CHECKOUT = Path(os.environ["QUORATE_CHECKOUT"])
PROGRAM = Path(__file__).with_name(os.environ["OUTBOX_PROGRAM"])
EXPIRED = {"vouched": "expired", "responses": [{"status": 0, "body": None}]}
# The settings of the Python program's database.
CONNECTIONS = [{}]
if PROGRAM.suffix == ".py":
    CONNECTIONS += [{"isolation_level": None}, {"has_dicts": True}]
    if sys.version_info >= (3, 12):
        CONNECTIONS += [{"autocommit": True}, {"autocommit": False}]


@pytest.fixture(scope="module")
def process():
    command = [sys.executable if PROGRAM.suffix == ".py" else "node", PROGRAM]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as it:
        yield it


@pytest.fixture
def shop(process):
    return Service(process)


def assert_deadline(shop, call_id, deadline):
    shop.now = deadline - 1
    assert shop.fetch(call_id)[0] == 200
    shop.now = deadline
    assert shop.fetch(call_id)[0] == 404


def test_the_copies_are_equal():
    examples = CHECKOUT / "examples/outbox"
    for path in ["python/src/quorate_client/outbox.py", "javascript/src/outbox.mjs"]:
        packaged = CHECKOUT / "clients" / path
        assert packaged.read_bytes() == (examples / packaged.name).read_bytes()
    for recipe in (examples / "recipes.py").read_text().split("\n\n\n")[1:]:
        assert recipe in (examples / "recipes.md").read_text()


def test_a_waiting_call_and_the_call_of_its_result_keep_their_ids_in_a_recovery(shop):
    shop.scripts = {"call": [call()]}
    [first] = shop.act(call())
    backup = shop.save()
    shop.settle(first)
    [second] = shop.drain()
    shop.start(backup)
    assert shop.drain(HOUR) == [first] != [second]
    shop.settle(first)
    assert shop.drain() == [second]


def test_the_job_of_a_job_repeats_its_ids_at_another_time(shop):
    shop.act(at(shop.now), at(shop.now))
    backup, runs = shop.save(), []
    for _ in range(2):
        shop.start(backup)
        shop.scripts = {"job": [at(shop.now, "child")] * 2, "child": [call()] * 2}
        runs.append(shop.drain(HOUR))
    assert runs[0] == runs[1] and len(set(runs[0])) == 8


@pytest.mark.parametrize("charge", [
    call, lambda name: call(line=f"POST /{name}"), lambda name: call(headers={"Account": name}),
])
def test_no_customer_gets_the_key_of_another_after_a_recovery(shop, charge):
    shop.act(at(shop.now))
    backup = shop.save()
    shop.scripts = {"job": [charge("ann"), charge("bob")]}
    ann, bob = shop.drain()
    shop.start(backup)
    shop.scripts = {"job": [charge("bob"), charge("cy")]}
    again, cy = shop.drain()
    assert again == bob and cy not in (ann, bob)


def test_a_key_fixes_the_id_for_one_service_and_destination(shop):
    backup = shop.save()
    [first] = shop.act(call("noon", key="7"))
    assert "already used" in shop.act(call(key="7"))
    shop.scripts = {"call": [call(key="7")]}
    assert shop.settle(first) == 500
    shop.start(backup)
    assert shop.act(call("night", key="7")) == [first]
    others = shop.act(call(key="8"), call(key="7", to="stripe"), call(), call())
    shop.start()
    assert len({first, *others, *shop.act(call(key="7"))}) == 6


def test_a_key_stays_used_after_its_call_has_ended(shop):
    paid, _ = shop.act(call(key="paid"), call(key="lost"))
    shop.settle(paid)
    # The second poll expires a call, and the third one reports that.
    for gap in [0, 24 * HOUR, 0, 10_000 * HOUR]:
        shop.poll(gap)
        shop.start(shop.save())
        assert all("already used" in shop.act(call(key=key)) for key in ["paid", "lost"])


@pytest.mark.parametrize("context", ["job", "call"])
def test_a_handler_that_fails_leaves_no_call_job_or_key(shop, context):
    first, _ = shop.act(call(), at(shop.now))
    shop.scripts = {context: [call(), call(key="7"), at(0, "child"), ["fail"]]}
    for _ in range(3):
        shop.settle(first)
        assert set(shop.drain(MINUTE)) <= {first}
    shop.scripts[context].pop()
    shop.settle(first)
    assert len(shop.drain(MINUTE)) == 2 and shop.handled().count("child") == 1


@pytest.mark.parametrize("connection", CONNECTIONS)
def test_a_failed_handler_is_undone_under_every_setting_of_the_database(shop, connection):
    shop.start(**connection)
    first, _ = shop.act(call(), at(shop.now))
    shop.scripts = {"call": [call(), ["fail"]], "job": [call(), ["fail"]]}
    assert shop.settle(first) == 500 and shop.drain() == [first]
    shop.scripts, shop.events = {}, []
    assert shop.settle(first) == 204 and shop.drain(MINUTE) == shop.drain(HOUR) == []
    assert shop.handled() == ["call", "job"]


def test_a_handler_that_commits_and_then_fails_runs_again(shop):
    first, _ = shop.act(call(), at(shop.now))
    steps = [["commit"], ["fail"]] if PROGRAM.suffix == ".py" else [["fail"]]
    shop.scripts = {"call": steps, "job": steps}
    assert shop.settle(first) == 500 and shop.drain() == [first]
    shop.scripts, shop.events = {}, []
    assert shop.settle(first) == 204 and shop.drain(MINUTE) == []
    assert shop.handled() == ["call", "job"]


def test_neither_the_program_nor_a_handler_changes_a_stored_context(shop):
    [call_id] = shop.act(["queue_and_change", shop.now])
    assert [shop.settle(call_id, "marks") for _ in range(2)] == [500, 500]
    shop.drain()
    order = {"state": "charging"}
    assert shop.handled() == [order, order, [order]]


def test_ids_are_derived_as_in_earlier_versions(shop):
    shop.scripts = {"call": [at(0)], "job": [call({"a": "é"}, headers={"A": "b"}, final=[409])]}
    shop.settle(*shop.act(call(key="7")))
    known = {".py": "fdf42ab04c3cb25b9b93961dd435c526", ".mjs": "f6cf05e07ffe4e105eb382427c5aad74"}
    assert shop.drain() == [known[PROGRAM.suffix]]


def test_a_call_expires_a_minute_after_its_deadline(shop):
    lost, late, endless = shop.act(call(), call(context="late"), call(deadlineMs=None))
    assert shop.poll()["wake"] == shop.now + 23 * HOUR + MINUTE
    assert_deadline(shop, lost, shop.now + 23 * HOUR)
    assert shop.drain(MINUTE - 1) == [lost, late, endless]
    assert shop.settle(late) == 204
    assert shop.drain(1) == [endless]
    assert shop.settle(lost) == 404 and shop.events[1:] == [["call", EXPIRED]]
    assert shop.poll(1000 * HOUR).get("wake") is None and shop.fetch(endless)[0] == 200


def test_a_late_job_sends_nothing_but_the_reaction_has_its_own_deadline(shop):
    shop.scripts = {"job": [call()], "call": [call(context="reaction")]}
    shop.act(at(shop.now))
    [late] = shop.drain(24 * HOUR)
    assert shop.fetch(late)[0] == 404
    [reaction] = shop.drain()
    assert shop.events == [["job", None], ["call", EXPIRED]]
    assert_deadline(shop, reaction, shop.now + 23 * HOUR)


@pytest.mark.parametrize("offset", [-100 * HOUR, HOUR])
def test_a_deadline_counts_from_the_first_due_time_or_the_creation_of_its_job(shop, offset):
    start, shop.scripts = shop.now + max(offset, 0), {"job": [["fail"]]}
    shop.act(at(shop.now + offset))
    shop.drain(HOUR)
    shop.scripts = {"job": [call(deadlineMs=5 * HOUR)]}
    assert_deadline(shop, *shop.drain(HOUR), start + 5 * HOUR)


def test_only_a_call_with_a_deadline_waits_for_credentials(shop):
    ids = shop.act(call(), call(deadlineMs=None), call(final=[401]))
    assert [shop.fetch(it)[1].get("call-retry") for it in ids] == ["401, 407", None, "407"]


def test_further_statuses_are_retried(shop):
    [call_id] = shop.act(call(retry=[404, 403]))
    shop.start(shop.save())
    retried = [shop.fetch(call_id)[1].get("call-retry") for _ in range(2)]
    assert retried == ["401, 407, 403, 404"] * 2


def test_neither_a_fetch_nor_the_result_of_another_destination_changes_state(shop):
    [hook] = shop.act(call(to="hooks"))
    before = shop.save()["text"]
    assert shop.settle(hook, "bank") == 404
    for status in [200, 200, 404]:
        assert shop.fetch(hook, "hooks")[0] == status
        shop.now += 20 * HOUR
    assert shop.save()["text"] == before


def test_ten_thousand_due_jobs_run_once_and_in_order(shop):
    shop.act(*(at(shop.now, number) for number in range(10_000)))
    for count in [0, 16, 32]:
        assert shop.poll()["again"] and len(shop.events) == count
    assert shop.act(call()) == shop.drain(gap=500)
    assert shop.handled() == list(range(10_000))


# Replicas of release 0.5 ignore `again`, and poll after 1.1 s.
@pytest.mark.parametrize("gap", [1100, 6 * SECOND, MINUTE])
def test_jobs_run_although_polls_are_far_apart(shop, gap):
    shop.act(*(at(shop.now, number) for number in range(100)))
    shop.drain(gap=gap)
    assert sorted(shop.handled()) == list(range(100))


def test_the_window_is_an_argument_and_an_outage_does_not_widen_it(shop):
    shop.start(window_ms=1500)
    shop.act(at(shop.now))
    for gap in [0, 2 * SECOND, HOUR, 5 * SECOND]:
        assert shop.poll(gap)["again"] and not shop.events


def test_an_extra_poll_after_each_miss_does_not_starve_a_job(shop):
    shop.act(at(shop.now))
    for _ in range(3):
        while not shop.poll(6 * SECOND).get("again"):
            pass
        shop.poll(6 * SECOND)
        shop.poll(1)
    assert shop.handled() == ["job"]


def test_the_window_has_a_cap_and_shrinks_after_timely_runs(shop):
    shop.act(at(shop.now))
    for gap in [HOUR, MINUTE + 1] * 10:
        assert shop.poll(gap)["again"] and not shop.events
    shop.drain(HOUR, gap=MINUTE)
    shop.act(*[at(shop.now)] * 64)
    shop.drain()
    shop.act(at(shop.now, "missed"))
    shop.poll()
    shop.poll(4 * SECOND + 1)
    assert shop.handled() == ["job"] * 65


def test_jobs_run_once_after_a_dump_is_restored(shop):
    shop.act(*(at(shop.now + step * HOUR + 1, name) for step, name in enumerate("abc")))
    shop.drain(SECOND)
    shop.start({"text": shop.save()["text"]})
    shop.act(at(shop.now + 3 * HOUR, "d"))
    shop.drain(HOUR)
    shop.start(shop.save())
    shop.drain(3 * HOUR)
    shop.start(shop.save())
    shop.drain()
    assert shop.handled() == list("abcd")


def test_equal_jobs_keep_their_ids_if_one_overtakes_another(shop):
    shop.scripts = {"job": [call()]}
    shop.act(*[at(shop.now)] * 17)
    backup, ids = shop.save(), shop.drain()
    shop.start(backup)
    shop.poll()
    assert shop.drain(5 * SECOND) == ids[16:]
    assert shop.drain(MINUTE) == ids[16:] + ids[:16]


def test_a_job_that_crashes_its_poll_stops_no_other(shop):
    shop.act(at(shop.now, "crash"), *(at(shop.now, number) for number in range(40)))
    done, crashes = [], 0
    for _ in range(50):
        before, shop.events = shop.save(), []
        shop.poll(SECOND)
        if "crash" in shop.handled():
            shop.start(before)
            shop.now += 5 * SECOND
            crashes += 1
        else:
            done += shop.handled()
    assert sorted(done) == list(range(40)) and crashes == 3


def test_a_failing_job_pauses_for_up_to_an_hour(shop):
    shop.scripts = {"job": [["fail"]]}
    shop.act(at(shop.now))
    for pause_s in [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600]:
        shop.drain()
        assert shop.poll()["wake"] == shop.now + pause_s * SECOND
        shop.now += pause_s * SECOND


def test_tried_jobs_take_turns_with_new_ones(shop):
    shop.scripts = {"job": [["fail"]]}
    shop.act(*[at(shop.now)] * 2, *[at(shop.now + MINUTE, "new")] * 32)
    shop.drain()
    shop.drain(MINUTE)
    assert shop.handled()[2:] == (["job"] + ["new"] * 16) * 2


def test_two_thousand_stuck_calls_do_not_block_a_good_one(shop):
    ids = shop.act(*[call()] * 2001)
    listing, seen = shop.poll(), set()
    assert listing["calls"]["bank"] == ids[:64] and listing["wake"] == shop.now + 15 * SECOND
    for _ in range(31):
        listing = shop.poll(listing["wake"] - shop.now)
        listed = listing["calls"]["bank"]
        assert listed[:64] == ids[:64] and len(set(listed)) == len(listed) == 128
        assert shop.poll(3 * MINUTE - 1) == listing
        seen.update(listed)
    assert seen == set(ids)
    [new] = shop.act(call())
    assert shop.settle(ids[-1]) == shop.settle(ids[0]) == 204
    listed = shop.drain()
    assert new in listed and len(set(listed)) == 128
    assert shop.drain(24 * HOUR) == [] and len(shop.events) == 2002


def test_an_instance_that_restarts_answers_like_one_that_does_not(shop):
    shop.scripts = {"job": [call(deadlineMs=SECOND)], "call": [at(0, "bad")], "bad": [["fail"]]}
    shop.act(*[call()] * 150, *(at(shop.now + step * 3 * SECOND) for step in range(40)))
    backup, start, runs = shop.save(), shop.now, []
    for restarts in [False, True]:
        shop.start(backup)
        shop.now, shop.events, listings = start, [], []
        for step in range(60):
            if restarts:
                shop.start(shop.save())
            shop.seed = step
            listings.append(shop.poll(step % 7 * SECOND))
        runs.append((listings, shop.events, shop.save()["text"]))
    assert runs[0] == runs[1]


def test_released_calls_and_jobs_are_migrated(shop):
    shop.start(is_released=True)
    shop.act(call(1), call(2), at(shop.now + HOUR), at(shop.now + HOUR))
    first, second = shop.drain()
    sent = shop.outgoing(first, "bank")
    shop.start(shop.save())
    assert shop.outgoing(first, "bank") == sent and shop.settle(second) == 204
    shop.scripts = {"job": [call()]}
    ids, deadline = shop.drain(100 * HOUR), shop.now + 23 * HOUR
    assert len(ids) == 3 and ids[0] == first
    shop.start(shop.save())
    shop.poll(HOUR)
    for call_id in ids:
        assert_deadline(shop, call_id, deadline)


def test_options_and_bytes_survive_a_restart(shop):
    plain, full = shop.act(call("a"), call(
        "00ff80", isHex=True, contentType="image/png", headers={"X-A": "b"},
        final=[500, 409], quoteKey=True,
    ))
    shop.start(shop.save())
    names = ["content-type", "call-header-x-a", "call-final", "call-key"]
    for call_id, expected in [
        (plain, [b'"a"', "application/json", None, None, None]),
        (full, [b"\x00\xff\x80", "image/png", "b", "409, 500", "quoted"]),
    ]:
        _, headers, body = shop.fetch(call_id)
        assert [body, *map(headers.get, names)] == expected


@pytest.mark.parametrize("options", [
    {"to": "nobody"}, {"key": ""}, {"deadlineMs": 0}, {"final": [99]}, {"headers": {"a b": "c"}},
    {"headers": {"a": "b\n"}}, {"headers": {"a": "é"}}, {"headers": {"Idempotency-Key": "a"}},
    {"key": 7}, {"headers": {"1a": "b"}}, {"retry": [99]}, {"retry": [403], "deadlineMs": None},
    {"retry": [403], "final": [403]},
])
def test_an_invalid_option_is_refused(shop, options):
    assert isinstance(shop.act(call(**options)), str) and shop.drain() == []


def test_the_headers_that_replicas_refuse_are_refused(shop):
    source = (CHECKOUT / "crates/proof/src/passing.rs").read_text()
    rules = source[source.index("fn is_hop_by_hop"):source.index("fn response_field_passes")]
    names = [re.sub("-$", "-a", name).title() for name in re.findall('"([a-z0-9-]+)"', rules)]
    assert "Date" in names
    for name in [*names, "Content-Type", "Call-Proof"]:
        assert "is reserved" in shop.act(call(headers={name: "a"})), name
    assert shop.act(call(headers={"Webhook-Signature": "a", "Tenant": "b"})) == shop.drain()


def test_an_invalid_line_fails_only_its_own_fetch(shop):
    ids = shop.act(call(line="POST /a\nb"), call())
    assert [shop.fetch(it)[0] for it in ids] == [500, 200]


def test_standardwebhooks_accepts_a_webhook_and_its_late_retry(shop):
    event, receiver, now = {"type": "paid", "name": "Zoë"}, Webhook(SECRET), int(time.time()) * 1000
    shop.now = now - 20 * HOUR
    [old] = shop.act(call(event, to="hooks"))
    _, headers, body = shop.outgoing(old, "hooks")
    with pytest.raises(WebhookVerificationError, match="too old"):
        receiver.verify(body, headers)
    shop.now = now
    for call_id in [old, *shop.act(call(event, to="hooks"))]:
        _, headers, body = shop.outgoing(call_id, "hooks")
        assert receiver.verify(body, headers) == event and headers["webhook-id"] == call_id


def test_a_webhook_is_retried_for_three_days_unless_it_arrives_or_its_receiver_is_gone(shop):
    [call_id] = shop.act(["webhook", "bank", "/shop", {"type": "paid"}, "hook"])
    _, headers, body = shop.fetch(call_id)
    assert headers["call"] == "POST /shop" and json.loads(body) == {"type": "paid"}
    assert set(map(int, headers["call-retry"].split(","))) == set(range(300, 500)) - {410}
    assert_deadline(shop, call_id, shop.now + 72 * HOUR)


class Stripe(BaseHTTPRequestHandler):
    """Takes only forms, executes each key once, and refuses a key with other parameters."""

    def do_POST(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        assert self.path == "/v1/payment_intents" and self.headers["Stripe-Version"]
        assert self.headers["Content-Type"] == "application/x-www-form-urlencoded"
        first = self.server.payments.setdefault(self.headers["Idempotency-Key"], form)
        self.send_response(200 if first == form else 400)
        self.end_headers()
        self.wfile.write(json.dumps({"status": "succeeded"}).encode())


def test_the_stripe_recipe_charges_once_if_a_client_repeats_it_after_a_recovery(shop):
    backup = shop.save()
    with HTTPServer(("127.0.0.1", 0), Stripe) as stripe:
        stripe.payments = {}
        for _ in range(2):
            shop.start(backup)
            [call_id] = shop.act(["charge", "A&B 7", 250, "cus_1", "pm_1"])
            line, headers, body = shop.outgoing(call_id, "stripe")
            method, path = line.split()
            threading.Thread(target=stripe.handle_request, daemon=True).start()
            connection = HTTPConnection(*stripe.server_address, timeout=30)
            connection.request(method, f"/v1{path}", body, headers)
            with connection.getresponse() as response:
                assert response.status == 200
                assert shop.settle(call_id, "stripe", 200, response.read().decode()) == 204
    assert list(stripe.payments.values()) == [{
        "amount": "250", "currency": "usd", "customer": "cus_1", "payment_method": "pm_1",
        "confirm": "true", "off_session": "true", "metadata[invoice]": "A&B 7",
    }]

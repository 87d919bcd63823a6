"""Instances of an unmodified Python program give equal responses."""

import importlib.util
import json
import subprocess
import sys
import tempfile
import unittest

from instances import HERE, START_MS, environment, fetch, fetch_all, running

PATHS = ("/values", "/threads", "/gather")
PROGRAM = [sys.executable, "program.py", "{port}"]
# Servers that need a package. Each of them exposes the request's headers differently.
SERVERS = {
    "gunicorn": [
        "-m gunicorn -b 127.0.0.1:{port} --log-level error program:wsgi",
        "-m gunicorn -b 127.0.0.1:{port} --log-level error --threads 8 program:wsgi",
    ],
    "waitress": ["-m waitress --threads 8 --listen 127.0.0.1:{port} program:wsgi"],
    "daphne": ["-m daphne -b 127.0.0.1 -p {port} -v 0 program:asgi"],
    "aiohttp": ["frameworks.py aiohttp {port}"],
    "tornado": ["frameworks.py tornado {port}"],
    "sanic": ["frameworks.py sanic {port}"],
    "gevent": ["frameworks.py gevent {port}"],
    "uvicorn": ["-m uvicorn --port {port} --log-level error program:asgi"],
    "werkzeug": [
        (
            "-c import logging,program,werkzeug.serving;"
            "logging.getLogger('werkzeug').setLevel('ERROR');"
            "werkzeug.serving.run_simple('127.0.0.1',{port},program.wsgi,threaded=True)"
        )
    ],
}


def run(code, **extra_env):
    """Runs a script, and returns its output."""
    with tempfile.TemporaryDirectory() as folder:
        variables = {**environment(folder), **extra_env}
        command = [sys.executable, "-c", code]
        result = subprocess.run(
            command, env=variables, cwd=HERE, capture_output=True, text=True, check=False
        )
        return result.stdout or result.stderr


class Instances(unittest.TestCase):
    def assert_agree(self, ports):
        for path in PATHS:
            first, *others = fetch_all(ports, path, range(24))
            for other in others:
                self.assertEqual(first, other)
            self.assertEqual(len(set(first)), len(first), "two requests drew the same")
        at_start = {fetch(port, "/start", 99) for port in ports}
        self.assertEqual(len(at_start), 1)

    def test_instances_draw_the_same_values_even_for_concurrent_requests(self):
        with running(PROGRAM) as ports:
            self.assert_agree(ports)

    def test_other_servers_are_supported(self):
        for name, commands in SERVERS.items():
            for command in commands:
                with self.subTest(command):
                    if not importlib.util.find_spec(name):
                        self.skipTest(f"{name} is not installed")
                    option, rest = command.split(" ", 1)
                    words = [option, rest] if option == "-c" else command.split()
                    with running([sys.executable, *words], count=2) as ports:
                        self.assert_agree(ports)

    @unittest.skipUnless(importlib.util.find_spec("uvicorn"), "uvicorn is not installed")
    def test_a_request_sees_the_background_work_of_the_previous_request(self):
        with running([sys.executable, *SERVERS["uvicorn"][0].split()], count=1) as [port]:
            for number in range(9):
                self.assertEqual(len(json.loads(fetch(port, "/later", number))), number)

    def test_only_a_request_with_the_headers_sees_the_agreed_time(self):
        with running(PROGRAM, count=1) as [port]:
            seen = json.loads(fetch(port, "/values", 4))
            self.assertEqual(seen["time"], (START_MS + 3_600_002) / 1000)
            self.assertEqual(seen["now"], "2023-11-14 23:13:20.002000")
            self.assertEqual(seen["utc"], "2023-11-14T23:13:20.002000+00:00")
            self.assertEqual(seen["sqlite"][1], "2023-11-14 23:13:20")
            without = [json.loads(fetch(port, "/values")) for _ in range(2)]
            self.assertGreater(without[0]["time"], START_MS / 1000 + 86_400)
            self.assertNotEqual(without[0]["uuid"], without[1]["uuid"])

    def test_another_start_draws_other_values(self):
        with running(PROGRAM, count=1) as first, running(PROGRAM, 1, "the second") as second:
            drawn = [json.loads(fetch(port, "/start", 1)) for port in (*first, *second)]
        for one, other in zip(drawn[0][:3], drawn[1][:3]):
            self.assertNotEqual(one, other)


class Functions(unittest.TestCase):
    """A program must notice nothing, whatever it does with the functions and classes."""

    def assert_prints(self, expected, code, **extra_env):
        self.assertEqual(run(code, **extra_env).strip(), expected)

    def test_functions_are_pickled_copied_and_kept_in_classes(self):
        self.assert_prints(
            "True True 1970",
            "import copy, pickle, random, time\n"
            "class Keeps: at = time.gmtime; draw = random.random\n"
            "same = pickle.loads(pickle.dumps(random.random)) is random.random\n"
            "print(same, copy.deepcopy(time.time) is time.time, Keeps().at(0).tm_year)",
        )

    def test_datetime_remains_the_same_class(self):
        self.assert_prints(
            "True Own 2023-11-14 22:13:20 datetime",
            "import datetime, pickle\n"
            "class Own(datetime.datetime): pass\n"
            "now = datetime.datetime.now()\n"
            "same = pickle.loads(pickle.dumps(now)) == now and type(now) is datetime.datetime\n"
            "print(same, type(Own.now()).__name__, Own.utcnow(), datetime.datetime.__name__)",
        )

    def test_a_program_can_still_mock_the_clock(self):
        self.assert_prints(
            "5 7 1700000000.0",
            "import time, datetime\nfrom unittest import mock\n"
            "with mock.patch('time.time', return_value=5): a = int(time.time())\n"
            "class Fake(datetime.datetime):\n"
            "    @classmethod\n"
            "    def now(cls, tz=None): return cls(7, 1, 1)\n"
            "with mock.patch('datetime.datetime', Fake): b = datetime.datetime.now().year\n"
            "print(a, b, time.time())",
        )

    def test_a_loop_that_waits_for_a_time_ends(self):
        self.assert_prints(
            "True",
            "import time\nbegan = time.monotonic()\nend = time.time() + 0.2\n"
            "while time.time() < end: time.sleep(0.05)\n"
            "print(0.15 < time.monotonic() - began < 5)",
        )

    def test_a_forked_process_draws_other_values(self):
        self.assert_prints(
            "2",
            "import os, uuid\nread, write = os.pipe()\n"
            "if not os.fork(): os.write(write, uuid.uuid4().bytes); os._exit(0)\n"
            "print(len({os.read(read, 16), uuid.uuid4().bytes}))",
        )

    def test_the_systems_own_sitecustomize_runs_too(self):
        with tempfile.TemporaryDirectory() as folder:
            with open(f"{folder}/sitecustomize.py", "w") as file:
                file.write("import sys; sys.own = 'ran'")
            path = f"{environment(folder)['PYTHONPATH']}:{folder}"
            self.assert_prints("ran", "import sys; print(sys.own)", PYTHONPATH=path)

    def test_a_program_without_its_secret_does_not_start(self):
        output = run("print('started')", QUORATE_SECRET_FILE="/there/is/none")
        self.assertIn("quorate: cannot read the secret of the instances", output)
        self.assertNotIn("started", output)


class Traced(unittest.TestCase):
    """The additions for traced programs, which work without the tracer too."""

    def test_they_need_the_variable_and_the_secret(self):
        code = "import sys; print('quorate_agreed.traced' in sys.modules)"
        self.assertEqual(run(code, QUORATE_TRACED="1"), "True\n")
        self.assertEqual(run(code), "False\n")
        self.assertEqual(run(code, QUORATE_TRACED="1", QUORATE_SECRET_FILE=""), "False\n")

    def test_jobs_draw_the_same_values_in_any_process_pool(self):
        first, *others = (
            run(f"import pools; pools.main({method!r}, {workers})", QUORATE_TRACED="1")
            for method, workers in (("fork", 1), ("forkserver", 3), ("spawn", 2))
        )
        self.assertEqual(others, [first, first])
        numbers, times, tokens = zip(*json.loads(first))
        self.assertEqual(numbers, tuple(range(9)) * 6)
        self.assertEqual(set(times), {5})
        self.assertEqual(len(set(tokens)), len(tokens))

    @unittest.skipIf(sys.version_info < (3, 14), "needs Python 3.14")
    def test_new_uuids_agree_and_sort(self):
        for version, time in ((6, START_MS * 10_000 + 0x01B21DD213814000), (7, START_MS)):
            code = (
                f"import uuid; ids = [uuid.uuid{version}() for _ in range(5000)]; one = ids[0]\n"
                "print(ids == sorted(set(ids)), one.node != uuid.getnode(), end=' ')\n"
                "print(one.version, one.time, one)"
            )
            output = run(code, QUORATE_TRACED="1")
            self.assertIn(f"True True {version} {time} ", output)
            self.assertEqual(output, run(code, QUORATE_TRACED="1"))


if __name__ == "__main__":
    unittest.main()

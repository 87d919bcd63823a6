"""The fixtures that several test modules use."""

import contextlib

import pytest

from drivers import DRIVERS
from mocks import Mock


@pytest.fixture(params=DRIVERS)
def connect(request):
    """Opens a driver for a service. A test that uses it runs once for each driver."""
    with contextlib.ExitStack() as stack:
        yield lambda *arguments: stack.enter_context(request.param(*arguments))


@pytest.fixture
def mock():
    with contextlib.ExitStack() as stack:

        def start(answer, **options):
            started = Mock(answer, **options)
            stack.callback(started.stop)
            return started

        yield start

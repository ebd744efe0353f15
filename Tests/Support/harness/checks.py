"""Expectations for tests and for the harness. Unlike `assert`, they can be used in expressions."""


class Failure(AssertionError):
    """An expectation of a test was not met."""


class Violation(Failure):
    """A safety property was violated: a history is not linearizable, or members hold different data."""


def expect(condition, what, detail=""):
    """Fails with the message `what`, followed by the end of `detail`, such as a log."""
    __tracebackhide__ = True
    if not condition:
        raise Failure("%s\n%s" % (what, str(detail)[-8000:]) if detail != "" else what)

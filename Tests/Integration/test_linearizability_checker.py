"""Tests the linearizability checker that the fault tests rely on."""

from harness import linearizability


def test_checker_classifies_histories():
    """The checker accepts linearizable histories and rejects all others."""
    ok = [
        [(0, 1, "write", 1, None), (2, 3, "read", None, 1)],
        [(0, 5, "write", 1, None), (1, 2, "read", None, None), (3, 4, "read", None, 1)],
        [(0, None, "write", 1, None), (5, 6, "read", None, None), (7, 8, "read", None, 1)],
        [(0, 1, "write", 1, None), (2, None, "swap", (1, 2), None), (9, 10, "read", None, 1)],
        [(0, 1, "write", 1, None), (2, 6, "swap", (1, 2), True), (3, 5, "swap", (1, 3), False), (7, 8, "read", None, 2)],
        [(0, None, "write", 1, None), (1, None, "write", 2, None), (5, 6, "read", None, 2), (7, 8, "read", None, 1)],
        # A write with an unknown outcome, observed only through the swap that it made fail.
        [(0, 1, "write", 1, None), (2, None, "write", 2, None), (3, 4, "swap", (1, 3), False), (5, 6, "write", 4, None)],
        # Many writes with an unknown outcome that were never observed.
        [(n, None, "write", 100 + n, None) for n in range(60)]
        + [(n + 0.1, n + 0.9, "write", n, None) for n in range(60)] + [(60, 61, "read", None, 59)],
    ]
    bad = [
        [(0, 1, "write", 1, None), (2, 3, "read", None, None)],
        [(0, 5, "write", 1, None), (1, 2, "read", None, 1), (3, 4, "read", None, None)],
        [(0, 1, "write", 1, None), (2, 3, "swap", (1, 2), True), (4, 5, "read", None, 1)],
        [(0, 1, "write", 1, None), (2, 6, "swap", (1, 2), True), (3, 5, "swap", (1, 3), True)],
        [(0, None, "write", 1, None), (5, 6, "read", None, 1), (7, 8, "read", None, None)],
        [(3, None, "write", 1, None), (0, 2, "read", None, 1)],
        [(0, 1, "write", 1, None), (5, None, "write", 2, None), (3, 4, "swap", (1, 3), False), (6, 7, "write", 4, None)],
        [(0, 1, "write", 1, None), (2, None, "write", 2, None), (3, 4, "swap", (1, 3), False), (5, 6, "read", None, 3)],
    ]
    for history in ok:
        assert linearizability.check(history) is None, history
    for history in bad:
        assert linearizability.check(history) is not None, history

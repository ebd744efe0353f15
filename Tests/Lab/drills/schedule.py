"""Defines the order of all drills: modules run in the order of these imports, and functions in source order."""

from . import scenarios  # noqa: F401
from . import bootstrap, members, operators, crashes, pressure, environment, expiry, drift, ownership, backups, recovery, changes, checkouts, migration, adoption, total_loss  # noqa: F401, E401
from .suites import ADOPTED, TOTAL_LOSS, FLEET, HOSTS, UPSTREAM


def order(hosts, fleet, upstream):
    """Returns the suites, each with the factory for its cluster."""
    return [(HOSTS, hosts), (FLEET, fleet), *((suite, upstream(suite)) for suite in UPSTREAM.values()), (ADOPTED, adoption.Adopted), (TOTAL_LOSS, fleet)]

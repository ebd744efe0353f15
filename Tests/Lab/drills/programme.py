"""Defines the order of all drills: modules run in the order of these imports, and functions in source order."""

from . import scenarios  # noqa: F401
from . import bootstrap, members, operators, crashes, pressure, surroundings, leaves, hands, ownership, backups, rescue, changes, checkouts, moving, adoption, burnt  # noqa: F401, E401
from .acts import ADOPTED, BURNT, FLEET, HOSTS, UPSTREAM


def order(hosts, fleet, upstream):
    """Returns the suites, each with the factory for its cluster."""
    return [(HOSTS, hosts), (FLEET, fleet), *((act, upstream(act)) for act in UPSTREAM.values()), (ADOPTED, adoption.Adopted), (BURNT, fleet)]

"""One deployment, which several tests use in turn."""

import dataclasses

from .deployment import Deployment
from .oracle import Oracle


@dataclasses.dataclass(repr=False)
class Life:
    name: str
    marks: tuple = ()
    # By default all steps, in an order that depends on the seed and the name.
    steps: tuple = ()
    has_kubernetes: bool = True
    megabytes: int = 0

    site: Deployment | None = None
    oracle: Oracle | None = None
    # The step that is running, or that has failed and left the deployment in an unknown state.
    unfinished: str | None = None

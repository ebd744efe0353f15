"""Which tier runs a Python test (ADR 43): "test", "thorough", or the name of a shard in Tests/Qualification/shards.py."""


def tier_of(item):
    """`qualify` overrides `thorough`. A parameter's shard overrides that of its function, which overrides that of its module."""
    parameter_markers = item.callspec.marks if hasattr(item, "callspec") else []
    for marker in [*parameter_markers, *item.iter_markers()]:
        if marker.name == "qualify":
            return marker.args[0]
    return "thorough" if item.get_closest_marker("thorough") else "test"


def is_selected(item, tier):
    if tier == "thorough":
        return tier_of(item) in ("test", "thorough")
    return tier in ("all", tier_of(item))

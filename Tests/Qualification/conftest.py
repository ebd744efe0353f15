import pytest


@pytest.fixture
def directory(tmp_path):
    """Overrides the fixture in Tests/conftest.py, which needs the release binary. `make check` runs these tests without it."""
    return str(tmp_path)

"""Shared code of the drills. The fixtures that build on it are in Tests/Lab/conftest.py."""

"""Runs real systemd hosts on one machine for tests. See README.md in the parent directory."""

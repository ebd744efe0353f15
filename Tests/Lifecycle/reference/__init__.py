"""The reference deployment, its applications, and the steps of its life. See ../README.md."""

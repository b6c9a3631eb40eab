"""Helpers shared by several test files."""

NAME = "my study's $HOME & <b>"

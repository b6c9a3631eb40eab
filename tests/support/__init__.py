"""Helpers, mocks and sample data that several test files share."""

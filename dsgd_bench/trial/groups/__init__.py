"""Workers that consist of several ranks."""

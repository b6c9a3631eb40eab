"""The driver that advances an algorithm's generator from the user's loop."""

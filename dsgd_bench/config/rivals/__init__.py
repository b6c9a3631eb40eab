"""The rivals of a sweep: their forms, large messages, and searched settings."""

"""Safe reading, atomic writing and printing of untrusted files and text."""

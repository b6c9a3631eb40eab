"""Decentralized algorithms: D-PSGD, its successors, and variants of AD-PSGD."""

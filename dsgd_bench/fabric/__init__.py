"""The communication layer: RMA windows, messages and collectives between ranks."""

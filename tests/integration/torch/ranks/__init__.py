"""The programs and checks that the PyTorch tests run on ranks."""

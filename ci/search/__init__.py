"""Search tests: a brute-force model, and real clients."""

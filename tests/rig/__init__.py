"""What tests and benchmarks share: local clusters (cluster.py), whole Debian hosts (host.py), and the servers around them."""

"""Real replicas on an emulated wide-area network, for `links.py` and `distance.py`."""

"""Clusters behind firewalls, VPNs and NAT. `equipment.py` builds these networks."""

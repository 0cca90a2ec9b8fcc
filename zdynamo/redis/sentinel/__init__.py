"""Sentinel discovery, through which clients find a healthy gateway without a load balancer.

Every gateway is always correct, so there is no election. If two processes disagree, a client merely reconnects.
"""

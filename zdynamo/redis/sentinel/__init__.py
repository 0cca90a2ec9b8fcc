"""Sentinel discovery, through which clients find a healthy gateway without a load balancer.

Every gateway is always correct, so there is no election. Processes can disagree, and some clients obey whichever they
heard last. While any gateway fails, each process therefore repeats its choice to those clients in *reminders*.
"""

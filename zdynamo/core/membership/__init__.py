"""Membership, gossip, failure detection and layout changes. The router thread runs this part of the protocol."""

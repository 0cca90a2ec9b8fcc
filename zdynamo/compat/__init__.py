"""Shims and migrations that keep the interfaces and data of earlier releases working."""

"""Failure detection: phi accrual, confirmed by indirect pings."""

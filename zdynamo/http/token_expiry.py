"""Warn in the log before a gateway's own token expires, and report when it has expired."""

import asyncio
import time
from collections.abc import Iterable
from datetime import UTC, datetime

from zdynamo.http.log import ProcessLog
from zdynamo.security.tokens import Credential, claimed_grant

WARN_S = 7 * 24 * 3600  # Warnings start this long before the expiry.
REPEAT_S = 3600.0


async def watch_expiry(credentials: Iterable[Credential], log: ProcessLog) -> None:
    """Log each token that expires soon or has expired, every `REPEAT_S` and at its expiry, until cancelled."""
    grants = [grant for each in credentials if (grant := claimed_grant(each.token)) and grant.until_s]
    while grants:
        now_s, pause_s = time.time(), REPEAT_S
        for grant in grants:
            if grant.until_s - now_s > WARN_S:
                continue
            expires_at = datetime.fromtimestamp(grant.until_s, UTC).isoformat()
            if grant.until_s <= now_s:
                log.note("error", "token.expired", {"name": grant.name, "expires_at": expires_at})
            else:
                log.note("warning", "token.expiring", {"name": grant.name, "expires_at": expires_at})
                pause_s = min(pause_s, max(1.0, grant.until_s - now_s))
        await asyncio.sleep(pause_s)

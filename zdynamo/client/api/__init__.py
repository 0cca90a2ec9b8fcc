"""The operations that the blocking and asyncio clients share."""

"""The operations that the blocking and asyncio clients share."""

__path__.append(f"{__path__[0]}/../../compat/released/client/api")  # The module names in pickles of earlier releases.

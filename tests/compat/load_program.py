"""Write and read keys until standard input closes, then print the results as JSON. Runs under any release from 0.2 on.

Arguments: a key prefix, then node addresses.
"""

import itertools
import json
import select
import sys

from zdynamo import Client
from zdynamo.errors import ZdynamoError

BATCH = 8
PACE_S = 0.01


def main(prefix, *addresses):
    expected, failures, requests = {}, [], 0
    with Client(*addresses) as db:
        for number in itertools.count():
            if select.select([sys.stdin], [], [], PACE_S)[0]:
                break
            batch = {f"{prefix}/{number}/{index}": number for index in range(BATCH)}
            updated, deleted, *_ = batch
            try:
                outcomes = db.put_many(batch).values()
                failures += [repr(outcome) for outcome in outcomes if isinstance(outcome, Exception)]
                db.put(updated, "updated", context=db.get(updated).context, ttl_ms=3_600_000)
                db.delete(deleted)
                db.put(f"{prefix}/progress", number, bucket="latest")
            except ZdynamoError as error:
                failures.append(repr(error))
                continue
            expected |= batch | {updated: "updated", deleted: None}
            requests += BATCH + 4
    print(json.dumps({"expected": expected, "failures": failures, "requests": requests}))


if __name__ == "__main__":
    main(*sys.argv[1:])

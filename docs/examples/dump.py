#!/usr/bin/env python3
"""Save the keys of a bucket to a file, or load such a file into a cluster.

python docs/examples/dump.py save 127.0.0.1:7400 default default.dump
python docs/examples/dump.py load 127.0.0.1:7400 default default.dump

The file holds a MessagePack array for each key: the key, and all its siblings. A save that fails exits with 1 and
leaves an existing file unchanged. Expiry times are not saved; `zdynamo dump` saves them, in another format.
"""

import argparse
import os
import sys
from itertools import islice

import msgpack

from zdynamo import Client
from zdynamo.errors import ZdynamoError

AT_ONCE = 200


def save(db: Client, bucket: str, path: str) -> int:
    """Save a bucket and return the number of keys. The result is not a point-in-time snapshot."""
    saved = 0
    with open(f"{path}.part", "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        keys = db.keys(bucket=bucket)
        while some := list(islice(keys, AT_ONCE)):
            for key, found in db.get_many(some, bucket=bucket).items():
                if found:  # The key may have been deleted since it was listed.
                    file.write(msgpack.packb([key, found.siblings], datetime=True))
                    saved += 1
    os.replace(f"{path}.part", path)
    return saved


def load(db: Client, bucket: str, path: str) -> int:
    """Load a file, overwriting existing keys, and return the number of keys."""
    loaded = whole = 0
    with open(path, "rb") as file:
        entries = msgpack.Unpacker(file, timestamp=3, strict_map_key=False)
        for key, siblings in entries:
            before = db.get(key, bucket=bucket)
            for value in siblings:  # The shared context keeps the values as siblings.
                db.put(key, value, bucket=bucket, context=before.context)
            loaded, whole = loaded + 1, entries.tell()
    if whole < os.path.getsize(path):
        raise ValueError(f"{path} ends in the middle of a key; those before it are loaded: {loaded}")
    return loaded


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Write the keys of a bucket to a file, or put them into a cluster.")
    parser.add_argument("command", choices=["save", "load"])
    parser.add_argument("node", metavar="HOST:PORT", help="the public address of any member")
    parser.add_argument("bucket")
    parser.add_argument("file")
    given = parser.parse_args()
    try:
        with Client(given.node) as db:
            count = {"save": save, "load": load}[given.command](db, given.bucket, given.file)
    except (ZdynamoError, OSError, ValueError, TypeError) as problem:
        sys.exit(f"{given.command} failed: {problem}")
    print(f"{count} key{'s' * (count != 1)}")

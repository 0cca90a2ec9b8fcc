"""The tool commands that releases documented keep their paths, flags and JSON fields."""

import json
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

TOOLS = Path(__file__).resolve().parents[2] / "tools"
LOAD = "--seconds 0.2 --value-bytes 10"

# The arguments of a minimal run, and names that must occur as fields in its JSON output.
COMMANDS = {
    "balance": ("--clusters 1 --plot plot.svg", "fullest moved least zdynamo rendezvous"),
    "calls": ("--by file --most 2 --operations 10", "total file put get"),
    "ceiling": (
        f"{LOAD} --shape single --op get --in-flight 2 --requests 10 --keys 10 --port 0 --client-frames single",
        "shape op in_flight ops_s p50_ms p99_ms",
    ),
    "chaos": (
        "--plan kills --kills 1 --rounds 1 --steps 1 --seconds 60 --nodes 3 --storage rocksdb --seed 0 --workers 2 "
        "--rate 20 --history history.jsonl --keep data",
        "plan seed promises violations breaches faults skipped ended operations acknowledged found lost resurrected "
        "stale phantom needless_siblings failed unreadable longest_without_service_s latency around changes changing "
        "longest_without_service_of_one_worker_s calm detected not_detected rejoined convergence seconds holds "
        "began_ms hints hints_s trees_s hints_left by_itself_s differed_until_s differed after_reading_s left examples",
    ),
    "detection": (
        "--kills 1 --nodes 3 --busy --pauses --load 20 --seed 0 --keep data",
        "seed nodes busy pauses answers seconds detected_s accusations suspicions stalls cores p99_s holds",
    ),
    "drain": (
        "--nodes 3 --keys 100 --share 0 --seconds 0.2",
        "nodes hinted before after during seconds held_most memory_before_mib memory_most_mib errors missing "
        "share_wanted share holds",
    ),
    "grow": (
        f"{LOAD} --keys 100 --in-flight 1",
        "keys records taken_s idle_s left_s loaded_s at_rest during kept more_bytes problems holds",
    ),
    "http_bench": (
        f"{LOAD} --connections 2 --rounds 1",
        "rows request errors ops_s p50_ms p99_ms http_us nodes_us generator_us idle cpu_percent node_mib http_mib",
    ),
    "many": (
        f"{LOAD} --in-flight 1 --keys 10 --rounds 1",
        "keys_a_call value_bytes results op in_flight single_keys_s many_keys_s ratio of_bare errors holds",
    ),
    "memory": (
        "--engines rocksdb --keys 1000 --value-bytes 10 --minutes 0.01",
        "value_bytes engines engine keys idle_mib full_mib memory_a_key disk_a_key growth_percent",
    ),
    "mutate": ("--jobs 1 --no-check duplicate-counted", "name promise outcome by seconds"),
    "peers": (
        "--in-flight 1 --seconds 0.2 --rounds 1 --redis absent --etcd absent --systems memory",
        "results op in_flight system ops_s client_us errors holds",
    ),
    "refill": (
        f"{LOAD} --keys 100 --in-flight 1",
        "keys before during after ops_s p99_ms p999_ms kept refilled_s equal_s records long_turns bare_pauses problems "
        "before_ops_s during_ops_s after_ops_s before_p99_ms during_p99_ms holds",
    ),
    "scale": (
        "--members 2,3 --to 5 --seconds 0.2 --rarer 2 --no-simulation",
        "measured calculated members heartbeats_bytes_s pings_bytes_s tables_bytes_s comparisons_bytes_s "
        "others_bytes_s join_known_ms loss_known_ms join_bytes cpu_percent descriptors",
    ),
    "sets": (
        "--clients 2 --elements 20 --sets 2 --nodes 3 --seed 0",
        "seed acknowledged found missing unasked most_siblings kills seconds failed holds",
    ),
    "watching_cost": (f"{LOAD} --rounds 1 --in-flight 2", "op alone_ops_s watched_ops_s lost_percent"),
}
HAVE_SPEED_LIMITS = {"detection", "grow", "refill"}  # A minimal run may miss them and exit with 1.


def json_fields(script, arguments, directory):
    command = [sys.executable, TOOLS / f"{script}.py", *arguments.split(), "--json"]
    process = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert process.stdout, process.stderr
    assert process.returncode in ((0, 1) if script in HAVE_SPEED_LIMITS else (0,)), process.stdout
    names = set()
    json.loads(process.stdout, object_hook=names.update)
    return names


@pytest.mark.release
@pytest.mark.parametrize("script", COMMANDS)
def test_script_accepts_its_flags_and_prints_its_fields(script, tmp_path):
    arguments, fields = COMMANDS[script]

    assert set(fields.split()) - json_fields(script, arguments, tmp_path) == set()


@pytest.mark.release
def test_bookkeeping_prints_the_fields_of_both_releases(tmp_path):
    fields = {"merge: equal", "put: at a replica", "count an answer for the pace", "count an answer for the throttle"}

    assert fields <= json_fields("bookkeeping", "--rounds 1", tmp_path)


@pytest.mark.parametrize("script", ["metrics", "options", "protocol"])
def test_generator_finds_the_source_tree_from_its_old_path(script):
    assert runpy.run_path(str(TOOLS / f"{script}.py"))["ROOT"] == TOOLS.parent
